package operators

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/authentication/group"
	"k8s.io/apiserver/pkg/authentication/request/headerrequest"
	"k8s.io/apiserver/pkg/authorization/authorizerfactory"
	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

// kube-apiserver publishes its front proxy's CA certificates and header names in this ConfigMap.
const (
	authenticationNamespace = "kube-system"
	authenticationConfigMap = "extension-apiserver-authentication"
)

// kube-apiserver's authorization decisions are cached for these durations.
const (
	allowCacheTTL = 10 * time.Second
	denyCacheTTL  = 10 * time.Second
)

// The rate limit toward kube-apiserver, in requests per second. It is high because reading a namespace's history takes
// one authorization request for each resource.
const (
	kubeRate  = 200
	kubeBurst = 400
)

// delegate returns a [gate] that relies on kube-apiserver to authenticate and authorize users. It watches
// kube-apiserver's authentication settings for changes until ctx is done. It also connects the chooser to
// kube-apiserver.
func delegate(ctx context.Context, kubeconfig string, chooser *planeChooser, logger *slog.Logger) (*gate, error) {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", kubeconfig, err)
	}
	config.QPS = kubeRate
	config.Burst = kubeBurst
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", kubeconfig, err)
	}
	chooser.configMapUID = func(ctx context.Context) (types.UID, error) {
		m, err := client.CoreV1().ConfigMaps(authenticationNamespace).Get(ctx, authenticationConfigMap, metav1.GetOptions{})
		if err != nil {
			return "", err
		}
		return m.UID, nil
	}
	authorities, err := dynamiccertificates.NewDynamicCAFromConfigMapController("front-proxy",
		authenticationNamespace, authenticationConfigMap, "requestheader-client-ca-file", client)
	if err != nil {
		return nil, err
	}
	headers := headerrequest.NewRequestHeaderAuthRequestController(authenticationConfigMap, authenticationNamespace, client,
		"requestheader-username-headers", "requestheader-uid-headers", "requestheader-group-headers",
		"requestheader-extra-headers-prefix", "requestheader-allowed-names")
	// Load the ConfigMap in the background, because kube-apiserver may be waiting for this member to start.
	go authorities.Run(ctx, 1)
	go headers.Run(ctx, 1)
	may, err := authorizerfactory.DelegatingAuthorizerConfig{
		SubjectAccessReviewClient: client.AuthorizationV1(), AllowCacheTTL: allowCacheTTL, DenyCacheTTL: denyCacheTTL,
		WebhookRetryBackoff: &wait.Backoff{Duration: 500 * time.Millisecond, Factor: 1.5, Jitter: 0.2, Steps: 5},
	}.New()
	if err != nil {
		return nil, err
	}
	logger.Info("the operators' API delegates authorization to kube-apiserver", "server", config.Host)
	return &gate{
		// Add every user to the group system:authenticated. kube-aggregator needs this: it requests our OpenAPI schema
		// as a user without groups, and RBAC denies such a user.
		authenticator: group.NewAuthenticatedGroupAdder(headerrequest.NewDynamicVerifyOptionsSecure(authorities.VerifyOptions,
			headerrequest.StringSliceProviderFunc(headers.AllowedClientNames),
			headerrequest.StringSliceProviderFunc(headers.UsernameHeaders),
			headerrequest.StringSliceProviderFunc(headers.UIDHeaders),
			headerrequest.StringSliceProviderFunc(headers.GroupHeaders),
			headerrequest.StringSliceProviderFunc(headers.ExtraHeaderPrefixes))),
		authorizer: may,
	}, nil
}
