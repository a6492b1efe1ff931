package historycmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	_ "k8s.io/client-go/plugin/pkg/client/auth/oidc" // for kubeconfigs that use OIDC
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/route"
)

// kubeFlags holds the --kubeconfig and --context flags, which work as in kubectl.
type kubeFlags struct{ kubeconfig, context string }

func (f *kubeFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "Path to the kubeconfig file for connecting to kube-apiserver. "+
		"Defaults to $KUBECONFIG or ~/.kube/config, as in kubectl, and then to kubeadm's admin.conf.")
	flags.StringVar(&f.context, "context", "", "Context of the kubeconfig. Empty for the current one.")
}

func (f *kubeFlags) load() clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = f.kubeconfig
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &clientcmd.ConfigOverrides{CurrentContext: f.context})
}

// badKubeconfig matches client-go's error for a file that it cannot decode, up to where it may quote tokens and keys.
var badKubeconfig = regexp.MustCompile(`error loading config file "[^"]*"(: yaml: line \d+|: (open|read) .*: (permission denied|is a directory))?`)

func kubeconfigError(err error) error {
	if text := badKubeconfig.FindString(err.Error()); text != "" {
		return fmt.Errorf("kubeconfig: %s; check it with \"kubectl config view\"", text)
	}
	return fmt.Errorf("kubeconfig: %w", err)
}

// namespace returns the namespace of the kubeconfig's context.
func (f *kubeFlags) namespace() (string, error) {
	name, _, err := f.load().Namespace()
	if err != nil {
		return "", kubeconfigError(err)
	}
	return name, nil
}

// config returns the configuration of a client for kube-apiserver.
func (f *kubeFlags) config(warnings io.Writer) (*rest.Config, error) {
	config, err := f.load().ClientConfig()
	if clientcmd.IsEmptyConfig(err) && f.kubeconfig == "" && os.Getenv(clientcmd.RecommendedConfigPathEnvVar) == "" {
		if _, readErr := connect.ReadTrusted(connect.AdminKubeconfig); readErr == nil {
			fmt.Fprintln(warnings, "note: using the kubeconfig", connect.AdminKubeconfig)
			config, err = (&kubeFlags{kubeconfig: connect.AdminKubeconfig, context: f.context}).load().ClientConfig()
		} else if !errors.Is(readErr, fs.ErrNotExist) {
			return nil, fmt.Errorf("cannot use kubeadm's kubeconfig: %w; or set $KUBECONFIG", readErr)
		}
	}
	if clientcmd.IsEmptyConfig(err) {
		return nil, errors.New("this command needs kube-apiserver, but no kubeconfig was found: set --kubeconfig or " +
			"$KUBECONFIG.\nTo print the old objects without kube-apiserver, run \"pebbledash history manifests\" " +
			"with --endpoints")
	}
	if err != nil {
		return nil, kubeconfigError(err)
	}
	config.QPS = -1 // Disable the client's rate limit, because kube-apiserver does its own fair queuing.
	config.WarningHandler = rest.NewWarningWriter(warnings, rest.WarningWriterOptions{Deduplicate: true})
	return config, nil
}

// lacksAPI reports whether kube-apiserver says that the operators' API is not registered.
func lacksAPI(ctx context.Context, config *rest.Config) bool {
	k, err := newKubeHistory(config, "")
	return err == nil && apierrors.IsNotFound(k.client.Get().AbsPath("/apis", v1alpha1.GroupVersion.String()).Do(ctx).Error())
}

// kubeHistory reads versions from the operators' API through kube-apiserver.
type kubeHistory struct {
	client rest.Interface
	params runtime.ParameterCodec
	prefix route.Prefix
}

func newKubeHistory(config *rest.Config, prefix route.Prefix) (*kubeHistory, error) {
	scheme := runtime.NewScheme()
	if err := v1alpha1.AddToScheme(scheme); err != nil {
		return nil, err
	}
	config = rest.CopyConfig(config)
	config.GroupVersion = &v1alpha1.GroupVersion
	config.APIPath = "/apis"
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	client, err := rest.RESTClientFor(config)
	return &kubeHistory{client: client, params: runtime.NewParameterCodec(scheme), prefix: prefix}, err
}

// list fetches one page of versions. An empty namespace selects all.
func (k *kubeHistory) list(ctx context.Context, namespace string, options metav1.ListOptions) (list v1alpha1.ObjectVersionList, err error) {
	err = k.client.Get().NamespaceIfScoped(namespace, namespace != "").Resource("objectversions").VersionedParams(&options, k.params).Do(ctx).Into(&list)
	if apierrors.IsNotFound(err) || (apierrors.IsServiceUnavailable(err) && !apierrors.HasStatusCause(err, v1alpha1.CauseMemberCorrupt)) {
		err = fmt.Errorf("kube-apiserver cannot reach Pebbledash's aggregated API; register that API as "+
			"described in manifests/operators/README.md, or set --endpoints to ask members directly "+
			"(on a member's machine, leave out --kubeconfig and --context): %w", err)
	}
	return list, err
}

// versions calls fn for each version of the objects selected by t. It fetches the versions in pages. At the start of
// each page, it passes the history's current bounds to onHead.
func (k *kubeHistory) versions(ctx context.Context, t *target, from, to *historypb.Moment, changed bool, onHead func(*historypb.Head), fn func(*historypb.Version) error) error {
	if t.resource == "" && t.explicit {
		return subcommand.UsageError{Err: fmt.Errorf("cannot look up the raw key %s through kube-apiserver: name an object, such as "+
			"deployments/web, or set --endpoints", t.key)}
	}
	selectedFields := fields.Set{v1alpha1.FieldChanged: strconv.FormatBool(changed)}
	for name, value := range map[string]string{
		v1alpha1.FieldResource: k.resourceOf(t), v1alpha1.FieldObjectName: t.object,
		v1alpha1.FieldFrom: momentText(from), v1alpha1.FieldTo: momentText(to),
	} {
		if value != "" {
			selectedFields[name] = value
		}
	}
	options := metav1.ListOptions{FieldSelector: selectedFields.AsSelector().String(), Limit: int64(t.limit())}
	for first := true; first || options.Continue != ""; first = false {
		list, err := k.list(ctx, t.kubeNamespace, options)
		if err != nil {
			return err
		}
		onHead(headOf(&list.History))
		for i := range list.Items {
			if err := fn(k.version(&list.Items[i])); err != nil {
				return err
			}
		}
		options.Continue = list.Continue
	}
	return nil
}

// headOf converts h to the message that the History service would send.
func headOf(h *v1alpha1.HistoryRange) *historypb.Head {
	head := &historypb.Head{
		From: h.From, To: h.To, Since: h.Since, SinceTime: millisOf(h.SinceTime), NotKept: h.NotKept,
		Start: h.Start, StartTime: millisOf(h.StartTime), Restricted: h.Restricted,
	}
	for _, g := range h.Gaps {
		head.Gaps = append(head.Gaps, &historypb.Gap{From: g.From, To: g.To, FromTime: millisOf(g.FromTime), ToTime: millisOf(g.ToTime)})
	}
	return head
}

// resourceOf returns the name of t's resource, for use in a field selector.
//
// Some names are ambiguous. In widgets.v2.example.com, "v2" may be part of the API group, but the server would read it
// as the API version. For such a group, resourceOf adds an explicit version: widgets.v1.v2.example.com.
func (k *kubeHistory) resourceOf(t *target) string {
	storedPath, err := objects.PathOfStored(t.resource)
	parsed, _ := route.PathOf(objects.Resource(t.resource))
	if err == nil && storedPath != parsed && strings.HasPrefix(t.key, k.prefix.Join(storedPath)+"/") {
		return strings.Replace(t.resource, ".", ".v1.", 1)
	}
	return t.resource
}

func millisOf(t *metav1.MicroTime) int64 {
	if t == nil {
		return 0
	}
	return t.UnixMilli()
}

// momentText formats a time or a revision for the API. It returns "" for nil.
func momentText(m *historypb.Moment) string {
	if m == nil {
		return ""
	}
	if rev := m.GetRevision(); rev > 0 {
		return strconv.FormatInt(rev, 10)
	}
	at := time.UnixMilli(m.GetTime())
	if at.After(time.Now()) {
		return "now"
	}
	return at.UTC().Format(time.RFC3339Nano)
}

// version converts an ObjectVersion to the message that the History service would send.
func (k *kubeHistory) version(v *v1alpha1.ObjectVersion) *historypb.Version {
	path, err := objects.PathOfStored(v.Resource)
	if err != nil { // The resource name is invalid in Kubernetes, so the key was not written by kube-apiserver.
		path = v.Resource
		if resource, group, ok := strings.Cut(path, "."); ok {
			path = group + "/" + resource
		}
	}
	if v.Namespace != "" {
		path += "/" + v.Namespace
	}
	value := v.Raw
	if value == nil && v.Object != nil {
		value = v.Object.Raw
	}
	// Do not use k.prefix.Join: if a name contained "..", Join would resolve it and return another object's key.
	key := k.prefix.Root() + path + "/" + v.ObjectName
	return &historypb.Version{
		Key: []byte(key), Value: value, Revision: v.Revision, Time: millisOf(v.Time),
		CreateRevision: v.CreateRevision, Version: v.Version, Deleted: v.Version == 0, Authors: v1alpha1.ToProto(v.Authors),
	}
}
