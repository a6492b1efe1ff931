package operators

import (
	"html"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/gateway/conformance/certs"
	"github.com/pebbledash/pebbledash/gateway/conformance/server"
)

// startThree starts three members, of which the first serves the console. The returned function waits until the
// overview page contains a text, and returns the page.
func startThree(t *testing.T, configureLast func(*server.Config)) (last *server.Server, awaitOverview func(text string) string) {
	t.Helper()
	urls, err := server.FreeURLs(4)
	require.NoError(t, err)
	members, errs := make([]*server.Server, 3), make([]error, 3)
	var starting sync.WaitGroup
	for i := range members {
		cfg := server.Config{
			Binary: target.Path, Name: server.MemberName(i), PeerURL: urls[i], InitialCluster: server.InitialCluster(urls[:3]),
			DataDir: filepath.Join(t.TempDir(), "data"),
		}
		switch i {
		case 0:
			cfg.Args = []string{"--console", "--listen-operators-urls=" + urls[3]}
		case 2:
			configureLast(&cfg)
		}
		starting.Go(func() { members[i], errs[i] = server.Start(t.Context(), cfg) })
	}
	starting.Wait()
	for _, m := range members {
		t.Cleanup(func() { server.End(t, m) })
	}
	require.Equal(t, make([]error, 3), errs)
	return members[2], func(text string) (page string) {
		require.Eventually(t, func() bool {
			_, page = ask(t, http.DefaultClient, urls[3]+"/console/", nil)
			return strings.Contains(html.UnescapeString(page), text)
		}, patience, 250*time.Millisecond, text)
		return page
	}
}

// The overview page that one member serves includes problems that only another member can detect.
func TestOverviewOfAllMembers(t *testing.T) {
	ca, err := certs.New(t.TempDir(), "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("peer", "peer", "127.0.0.1")) // valid for a day
	last, await := startThree(t, func(cfg *server.Config) {
		cfg.Args = []string{"--peer-cert-file=" + ca.Path("peer.crt"), "--peer-key-file=" + ca.Path("peer.key")}
	})
	require.Contains(t, await("m3: The certificate for members expires in 23 hours."), "none seen")

	c, err := clientv3.New(clientv3.Config{Endpoints: []string{last.Endpoint()}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer c.Close()
	snapshot, err := c.SnapshotWithVersion(t.Context())
	require.NoError(t, err)
	_, err = io.Copy(io.Discard, snapshot.Snapshot)
	require.NoError(t, err)
	await(" ago</span>")

	follow := exec.Command(target.Path, "backup", "follow", "--endpoints="+last.Endpoint(), "--repository="+filepath.Join(t.TempDir(), "backups"), "--interval=200ms")
	require.NoError(t, follow.Start())
	t.Cleanup(func() {
		require.NoError(t, follow.Process.Kill())
		_ = follow.Wait() // The process was killed, so its error is expected.
	})
	await(">continuous<")

	require.NoError(t, last.Kill())
	require.NotContains(t, await("m3: The member is down"), "All is well")
}

func TestOverviewWithReleasedMember(t *testing.T) {
	if testing.Short() {
		t.Skip("it builds a released version")
	}
	old, err := server.ResolvePeer(t.Context(), "pebbledash-released-2")
	require.NoError(t, err)
	_, await := startThree(t, func(cfg *server.Config) { cfg.Binary = old.Path })
	require.NotContains(t, await("m3: The member runs an older version"), "All is well")
}
