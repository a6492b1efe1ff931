package snapshot

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func requireKeyCount(t *testing.T, url string, want int) {
	t.Helper()
	r, err := client(t, url, "").Get(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, r.Kvs, want)
}

// A backup must not copy damage and report success. Salvage then rescues or lists each key.
func TestDamagedSoleMember(t *testing.T) {
	today := server.PebbledashOnly(t).Path
	one := newMemberURLs(t, 1)
	dir := filepath.Join(t.TempDir(), "data")
	s := startAsync(t, today, dir, one, 0)
	waitForText(t, s.LogPath(), "ready to serve client requests")
	fillLarge(t, client(t, one[0].client, ""), 2)
	stop(t, s)
	require.NoError(t, s.Restart(t.Context()))
	server.Damage(t, s.DataDir()+"/member/state/*.blob", 100)
	runExpectingFailure(t, today, "backup", "create", "--endpoints="+one[0].client, "--repository="+dir+"-repository")
	waitForText(t, s.LogPath(), "has no peers to repair it from")
	<-s.Exited()

	require.Contains(t, runExpectingFailure(t, today, "verify", s.DataDir()), "pebbledash salvage")
	require.Contains(t, runExpectingFailure(t, today, "salvage", s.DataDir(), s.DataDir()+"/s.db"), "inside the damaged directory")
	report := run(t, today, "salvage", s.DataDir(), dir+".db")
	var saved int
	_, err := fmt.Sscanf(report[strings.Index(report, "saved "):], "saved %d keys", &saved)
	require.NoError(t, err)
	require.Positive(t, saved)
	require.Equal(t, 8-saved, strings.Count(report, "\nlost: "), report)
	require.Contains(t, runExpectingFailure(t, today, "salvage", s.DataDir(), dir+".db"), "exists")
	restore(t, today, dir+".db", dir, one, 0)
	defer stop(t, start(t, today, dir, one, 0))
	requireKeyCount(t, one[0].client, saved)
}

// A member waits, alive and not ready, while its peers have no quorum. Members of the previous release then repair it.
func TestRepairWaitsForQuorum(t *testing.T) {
	previous := server.PreviousRelease(t)
	today := server.PebbledashOnly(t).Path
	urls := newMemberURLs(t, 3)
	dir := filepath.Join(t.TempDir(), "m")
	old := startAll(t, previous, dir, urls)
	for _, m := range old {
		t.Cleanup(func() { server.End(t, m) })
	}
	fillLarge(t, client(t, urls[0].client, ""), 2)
	stop(t, old[0])
	stop(t, old[1])
	server.Damage(t, old[0].DataDir()+"/member/state/MANIFEST-*", 20)
	damaged := startAsync(t, today, dir, urls, 0)
	require.Eventually(t, func() bool {
		metrics, _ := server.Fetch(t.Context(), nil, urls[0].client+"/metrics")
		return strings.Contains(metrics, "\npebbledash_member_repair_step 2\n")
	}, testTimeout, 50*time.Millisecond, "the member does not wait for its repair")
	for page, want := range map[string]int{"/livez": http.StatusOK, "/readyz": http.StatusServiceUnavailable} {
		status, body, err := server.Get(t.Context(), nil, urls[0].client+page)
		require.NoError(t, err)
		require.Equal(t, want, status, body)
	}

	startAsync(t, previous, dir, urls, 1)
	waitForText(t, damaged.LogPath(), "this member is repaired")
	requireKeyCount(t, urls[0].client, 8)
}

// The flags of kubeadm's first member name no other member.
func TestWipedFirstMemberRejoins(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for four changes of the membership")
	}
	today := server.PebbledashOnly(t).Path
	urls := newMemberURLs(t, 3)
	dir := filepath.Join(t.TempDir(), "m")
	first := startAsync(t, today, dir, urls[:1], 0)
	c := client(t, urls[0].client, "")
	fillLarge(t, c, 2)
	for i := 1; i < len(urls); i++ {
		require.Eventually(t, func() bool {
			_, err := c.MemberAdd(t.Context(), []string{urls[i].peer})
			return err == nil
		}, testTimeout, 100*time.Millisecond, "the cluster accepts a change when all members have been connected for a while")
		joined := startAsync(t, today, dir, urls[:i+1], i, "--initial-cluster-state=existing")
		waitForText(t, joined.LogPath(), "ready to serve client requests")
	}
	require.NoError(t, first.Kill())
	require.NoError(t, os.RemoveAll(first.DataDir()))
	require.NoError(t, first.StartAsync())
	waitForText(t, first.LogPath(), "this member is repaired")
	requireKeyCount(t, urls[0].client, 8)
}
