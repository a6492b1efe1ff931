//go:build linux

package kube

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// encryptionFile is kube-apiserver's --encryption-provider-config. Its provider authenticates each value's key, so
// decrypting needs the right prefix.
const encryptionFile = "encryption.yaml"

// credentials holds the certificates and tokens of the cluster's processes. Its methods fail the test on an error.
type credentials struct {
	files *certs.Kubernetes
	ca    *x509.Certificate
}

func newCredentials(t *testing.T, dir string) *credentials {
	t.Helper()
	// server.crt is the server certificate of kube-apiserver and, with TLS, of the store. kube-apiserver also uses it
	// as its client certificate for the store.
	files, err := certs.NewKubernetes(dir, "pebbledash-operators.kube-system.svc")
	require.NoError(t, err)
	require.NoError(t, files.Issue("proxy", frontProxy))
	require.NoError(t, os.WriteFile(files.Path(encryptionFile), fmt.Appendf(nil, `apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aesgcm: {keys: [{name: k, secret: %q}]}}]}]
`, base64.StdEncoding.EncodeToString([]byte(rand.Text()[:16]))), 0o600))
	return &credentials{files: files, ca: files.Certificate()}
}

func (c *credentials) path(name string) string { return c.files.Path(name) }

// clientTLS returns the TLS configuration of a client that presents server.crt.
func (c *credentials) clientTLS(t *testing.T) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(c.path("server.crt"), c.path("server.key"))
	require.NoError(t, err)
	config := c.files.Anonymous()
	config.Certificates = []tls.Certificate{pair}
	return config
}

// addUser returns the token of a new user. Call writeTokens before kube-apiserver starts.
func (c *credentials) addUser(_ *testing.T, user string, groups ...string) (token string) {
	return c.files.AddUser(user, groups...)
}

func (c *credentials) writeTokens(t *testing.T) {
	t.Helper()
	require.NoError(t, c.files.WriteTokens())
}

// kubeconfig writes a kubeconfig for one user and returns its path.
func (c *credentials) kubeconfig(t *testing.T, name, server, token string) string {
	t.Helper()
	path, err := c.files.Kubeconfig(name, server, token)
	require.NoError(t, err)
	return path
}
