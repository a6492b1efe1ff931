package operators

import (
	"html"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startThree starts three members, of which the first serves the console at consoleURL. The returned function waits
// until the overview page contains a text, and returns the page.
func startThree(t *testing.T, configureLast func(*server.Config)) (
	members server.Cluster, consoleURL string, awaitOverview func(text string) string,
) {
	t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	members = server.PrepareCluster(t, server.Config{Binary: target.Path}, 3)
	members[0].AddArgs("--console", "--listen-operators-urls="+urls[0])
	configureLast(members[2].Config())
	require.NoError(t, members.Start(t.Context()))
	consoleURL = urls[0] + console.Path
	return members, consoleURL, func(text string) (page string) {
		require.Eventually(t, func() bool {
			_, page = httpGet(t, http.DefaultClient, consoleURL, nil)
			return strings.Contains(html.UnescapeString(page), text)
		}, testTimeout, 250*time.Millisecond, text)
		return page
	}
}

// The overview page that one member serves includes problems that only another member can detect.
func TestOverviewOfAllMembers(t *testing.T) {
	ca, err := certs.New(t.TempDir(), "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("peer", "peer", "127.0.0.1")) // valid for a day
	members, _, await := startThree(t, func(cfg *server.Config) {
		cfg.Args = []string{"--peer-cert-file=" + ca.Path("peer.crt"), "--peer-key-file=" + ca.Path("peer.key")}
	})
	last := members[2]
	require.Contains(t, await("m3: The certificate for members expires in 23 hours."), "none seen")

	c := etcdclient.New(t, clientv3.Config{}, last.Endpoint())
	snapshot, err := c.SnapshotWithVersion(t.Context())
	require.NoError(t, err)
	_, err = io.Copy(io.Discard, snapshot.Snapshot)
	require.NoError(t, err)
	await(" ago</span>")

	follow := exec.Command(target.Path, "backup", "follow", "--allow-unencrypted",
		"--endpoints="+last.Endpoint(), "--repository="+filepath.Join(t.TempDir(), "backups"), "--interval=200ms")
	require.NoError(t, follow.Start())
	t.Cleanup(func() {
		require.NoError(t, follow.Process.Kill())
		_ = follow.Wait() // The process was killed, so its error is expected.
	})
	await(">continuous<")

	require.NoError(t, last.Kill())
	require.NotContains(t, await("m3: The member is down"), "All is well")
}

// The console must show a warning while its member has no quorum. So must the pages that the browser script loads.
func TestConsoleOfCutOffMember(t *testing.T) {
	members, consoleURL, await := startThree(t, func(*server.Config) {})
	const (
		shown  = `id="stale" class="bad" role="alert">`
		hidden = `id="stale" class="bad" role="alert" hidden>`
	)
	await(hidden)

	require.NoError(t, members[1].Kill())
	require.NoError(t, members[2].Kill())
	await("No leader is known")
	for _, route := range console.Routes() {
		if filepath.Ext(route) == "" {
			_, page := httpGet(t, http.DefaultClient, consoleURL+route, nil)
			require.Contains(t, page, shown, route)
		}
	}

	require.NoError(t, members[1].Restart(t.Context()))
	require.Eventually(t, func() bool {
		_, page := httpGet(t, http.DefaultClient, consoleURL+"live/changes", nil)
		return strings.Contains(page, hidden)
	}, testTimeout, 50*time.Millisecond)
}

// Without a quorum a cached login still works, but it must not help to guess the password.
func TestLoginWithoutQuorum(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for several timeouts")
	}
	members, consoleURL, _ := startThree(t, func(*server.Config) {})
	c := etcdclient.New(t, clientv3.Config{}, members[0].Endpoint())
	enableAuth(t, c, "/registry/")
	logIn := func(password string) int {
		url := strings.TrimSuffix(consoleURL, console.Path) + "/apis"
		code, _ := httpGet(t, http.DefaultClient, url, func(r *http.Request) { r.SetBasicAuth("root", password) })
		return code
	}
	require.Equal(t, http.StatusOK, logIn("secret of root"))

	require.NoError(t, members[1].Kill())
	require.NoError(t, members[2].Kill())
	require.Equal(t, http.StatusOK, logIn("secret of root"))
	codes := make([]int, 10)
	var guesses sync.WaitGroup
	for i := range codes {
		guesses.Go(func() { codes[i] = logIn("guess") })
	}
	guesses.Wait()
	require.Equal(t, []int{http.StatusServiceUnavailable}, slices.Compact(codes))
	require.Equal(t, http.StatusServiceUnavailable, logIn("secret of root"))
	require.Eventually(t, func() bool {
		log, _ := os.ReadFile(members[0].LogPath())
		return strings.Contains(string(log), `"authentication failed","user":"root"`)
	}, testTimeout, 50*time.Millisecond)
}
