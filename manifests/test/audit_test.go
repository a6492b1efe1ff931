package manifests

import (
	"errors"
	"strings"
	"testing"

	auditv1 "k8s.io/apiserver/pkg/apis/audit/v1"
	"k8s.io/apiserver/pkg/audit/policy"
	clientcmdv1 "k8s.io/client-go/tools/clientcmd/api/v1"
	"sigs.k8s.io/yaml"
)

// checkAuditPolicy loads a policy as kube-apiserver does, but also refuses unknown fields.
func checkAuditPolicy(_ *testing.T, content string) error {
	_, err := policy.LoadPolicyFromBytes([]byte(content))
	return errors.Join(err, yaml.UnmarshalStrict([]byte(content), new(auditv1.Policy)))
}

func checkAuditKubeconfig(_ *testing.T, content string) error {
	var config clientcmdv1.Config
	if err := yaml.UnmarshalStrict([]byte(content), &config); err != nil {
		return err
	}
	if len(config.Clusters) != 1 || !strings.HasSuffix(config.Clusters[0].Cluster.Server, "/audit") {
		return errors.New("the server is not a member's webhook")
	}
	return nil
}
