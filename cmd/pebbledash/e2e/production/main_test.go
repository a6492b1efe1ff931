package production

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/route"
)

// target is the program under test. It is set before any test runs.
var target *server.Binary

func TestMain(m *testing.M) { os.Exit(server.RunTests(m, &target)) }

// member is a running member with a client.
type member struct {
	*server.Server
	*clientv3.Client
	t *testing.T
	// console is the URL of the member's console, if it has one.
	console string
}

func connect(t *testing.T, s *server.Server) *member {
	t.Helper()
	return &member{Server: s, Client: etcdclient.New(t, clientv3.Config{}, s.Endpoint()), t: t}
}

func start(t *testing.T, flags ...string) *member {
	t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	m := connect(t, server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: append(flags, "--console", "--listen-operators-urls="+urls[0])}))
	m.console = urls[0] + "/console/"
	return m
}

func (m *member) put(key, value string, opts ...clientv3.OpOption) {
	m.t.Helper()
	_, err := m.Put(m.t.Context(), key, value, opts...)
	require.NoError(m.t, err)
}

func (m *member) delete(key string, opts ...clientv3.OpOption) {
	m.t.Helper()
	_, err := m.Delete(m.t.Context(), key, opts...)
	require.NoError(m.t, err)
}

// addPlane writes the key by which members recognise a control plane.
func (m *member) addPlane(prefix string) {
	m.t.Helper()
	m.put(prefix+"/"+route.MarkerPath, object("Namespace", "kube-system", ""))
}

func (m *member) compact() {
	m.t.Helper()
	r, err := m.Put(m.t.Context(), "tick", "")
	require.NoError(m.t, err)
	_, err = m.Compact(m.t.Context(), r.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(m.t, err)
}

// try runs a command of the program against the member, and returns all its output.
func (m *member) try(args ...string) (string, error) {
	cmd := exec.CommandContext(m.t.Context(), target.Path, args...)
	cmd.Env = []string{"ETCDCTL_ENDPOINTS=" + m.Endpoint(), "PEBBLEDASH_ALLOW_UNENCRYPTED=true"}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (m *member) run(args ...string) string {
	m.t.Helper()
	out, err := m.try(args...)
	require.NoError(m.t, err, out)
	return out
}

func (m *member) wantFailure(text string, args ...string) {
	m.t.Helper()
	out, err := m.try(args...)
	require.Error(m.t, err, out)
	require.Contains(m.t, out, text)
}

func (m *member) page(path string) string {
	_, body, _ := server.Get(m.t.Context(), nil, m.console+path)
	return body
}

func (m *member) awaitLog(text string) {
	m.t.Helper()
	await(m.t, text, func() bool {
		log, _ := os.ReadFile(m.LogPath())
		return strings.Contains(string(log), text)
	})
}

func await(t *testing.T, what string, isDone func() bool) {
	t.Helper()
	require.Eventually(t, isDone, 3*time.Minute, 50*time.Millisecond, what)
}

func object(kind, name, text string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":%q,"metadata":{"name":%q},"data":{"text":%q}}`, kind, name, text)
}
