package rights

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// testTimeout is the timeout of a request.
	testTimeout = 3 * time.Minute
	apiPath     = "/apis/pebbledash.github.io/v1alpha1/"
)

// target is the program under test. It is set before any test runs.
var target *server.Binary

func TestMain(m *testing.M) { os.Exit(server.RunTests(m, &target)) }

// member is a server that runs with all its listeners enabled.
type member struct {
	*server.Server
	// root is a client with all rights.
	root *clientv3.Client
	// plain and secure are the http and https URLs of the operators' API. secure is served only if ca is set.
	plain, secure, metrics string
	ca                     *certs.Authority
}

func newAuthority(t *testing.T) *certs.Authority {
	t.Helper()
	ca, err := certs.New(t.TempDir(), "ca")
	require.NoError(t, err)
	return ca
}

// start starts a member. If ca is not nil, clients need a certificate that ca has signed.
func start(t *testing.T, ca *certs.Authority, cfg server.Config) *member {
	t.Helper()
	urls, err := server.FreeURLs(4)
	require.NoError(t, err)
	m := &member{plain: urls[0], metrics: urls[1], secure: https(urls[2]), ca: ca}
	if cfg.Binary == "" {
		cfg.Binary = target.Path
	}
	operators := m.plain
	var root *tls.Config
	if ca != nil {
		require.NoError(t, ca.Issue("server", "server", "127.0.0.1"))
		operators = operators + "," + m.secure
		cfg.ClientURL = https(urls[3])
		root = m.clientTLS(t, "root")
		cfg.Args = append(cfg.Args, "--client-cert-auth", "--trusted-ca-file="+ca.Path("ca.crt"),
			"--cert-file="+ca.Path("server.crt"), "--key-file="+ca.Path("server.key"))
	}
	cfg.Args = append(cfg.Args, "--console", "--listen-operators-urls="+operators, "--listen-metrics-urls="+m.metrics, "--bcrypt-cost=4")
	m.Server = server.Run(t, cfg)
	m.root = etcdclient.New(t, clientv3.Config{TLS: root}, m.Endpoint())
	return m
}

func https(url string) string { return strings.Replace(url, "http:", "https:", 1) }

func (m *member) clientTLS(t *testing.T, user string) *tls.Config {
	t.Helper()
	config, err := m.ca.Client(user)
	require.NoError(t, err)
	return config
}

func (m *member) put(t *testing.T, key, value string) {
	t.Helper()
	_, err := m.root.Put(t.Context(), key, value)
	require.NoError(t, err)
}

// addUser adds a user who may read the range [key, end). The user's role and password are both equal to name.
func (m *member) addUser(t *testing.T, name, key, end string) {
	t.Helper()
	_, err := m.root.UserAdd(t.Context(), name, name)
	require.NoError(t, err)
	_, err = m.root.RoleAdd(t.Context(), name)
	require.NoError(t, err)
	_, err = m.root.UserGrantRole(t.Context(), name, name)
	require.NoError(t, err)
	_, err = m.root.RoleGrantPermission(t.Context(), name, key, end, clientv3.PermissionType(clientv3.PermRead))
	require.NoError(t, err)
}

func (m *member) enableAuth(t *testing.T) {
	t.Helper()
	m.addUser(t, "root", "/", "0")
	_, err := m.root.AuthEnable(t.Context())
	require.NoError(t, err)
}

// send sends a request on a new connection. header holds alternating names and values.
func send(ctx context.Context, tlsConfig *tls.Config, method, url string, header ...string) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	r.Host = r.Header.Get("Host")
	client := http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}, Timeout: testTimeout}
	return client.Do(r)
}

func get(t *testing.T, tlsConfig *tls.Config, url string, header ...string) (code int, body string) {
	t.Helper()
	resp, err := send(t.Context(), tlsConfig, http.MethodGet, url, header...)
	require.NoError(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(b)
}
