package snapshot

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// mirrorOnce runs "pebbledash migrate" until the destination has caught up, and then kills it.
func mirrorOnce(t *testing.T, b binaries, from, to string) {
	t.Helper()
	m := newMigration(t, b, from, to)
	kill, _ := m.start()
	waitForText(t, m.output, "in step")
	kill()
}

// finish runs "pebbledash migrate finish", which must succeed.
func finish(t *testing.T, b binaries, from, to string) {
	t.Helper()
	m := newMigration(t, b, from, to)
	out, err := m.try(append([]string{"finish"}, m.flags...)...)
	require.NoError(t, err, out)
}

// TestMigrationRefusesRestoredSource checks that a migration stops if the source is restored from an old snapshot.
func TestMigrationRefusesRestoredSource(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from := newMemberURLs(t, 1)
	to := newMemberURLs(t, 1)
	old := start(t, b.etcd, filepath.Join(t.TempDir(), "old"), from, 0)
	t.Cleanup(func() { _ = old.Kill() })
	startNew(t, b.pebbledash, to)
	source := client(t, from[0].client, "")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	do(t, source, clientv3.OpPut("a", "1"))
	run(t, b.etcdctl, "--endpoints="+from[0].client, "snapshot", "save", file)
	do(t, source, clientv3.OpPut("a", "2"))
	mirrorOnce(t, b, from[0].client, to[0].client)
	require.NoError(t, old.Kill())

	// The restore rolls back key "a". It also raises the revision and marks the new revision as compacted, so to
	// clients the restore looks like a compaction.
	dir := restoreEach(t, from, withBumpRevision([]string{b.etcdutl, "snapshot", "restore", file}, 1000))
	defer server.End(t, startAll(t, b.etcd, dir, from)[0])
	m := newMigration(t, b, from[0].client, to[0].client)
	_, done := m.start()
	require.Contains(t, waitForText(t, m.output, "in step", "start over"), "jumped from revision 3 to 1002")
	require.Error(t, <-done)
}

// TestMigrationFromBumpedSource finishes migrations from an etcd that was restored with --bump-revision.
func TestMigrationFromBumpedSource(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from := newMemberURLs(t, 1)
	old := start(t, b.etcd, filepath.Join(t.TempDir(), "old"), from, 0)
	t.Cleanup(func() { _ = old.Kill() })
	source := client(t, from[0].client, "")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	do(t, source, clientv3.OpPut("a", "1"), clientv3.OpPut("b", "1"), clientv3.OpPut("c", "1"), clientv3.OpPut("c", "2"))
	run(t, b.etcdctl, "--endpoints="+from[0].client, "snapshot", "save", file)
	require.NoError(t, old.Kill())
	dir := restoreEach(t, from, withBumpRevision([]string{b.etcdutl, "snapshot", "restore", file}, 1000))
	defer server.End(t, startAll(t, b.etcd, dir, from)[0])

	for _, changes := range [][]clientv3.Op{
		nil,
		{clientv3.OpPut("a", "2"), clientv3.OpDelete("b")},
		{clientv3.OpDelete("", clientv3.WithPrefix())},
	} {
		do(t, source, changes...)
		to := newMemberURLs(t, 1)
		startNew(t, b.pebbledash, to)
		mirrorOnce(t, b, from[0].client, to[0].client)
		finish(t, b, from[0].client, to[0].client)
		require.Equal(t, revisionOf(t, source), revisionOf(t, client(t, to[0].client, "")))
	}
}

// TestMigratedHistoryBeginsAtTheCompaction checks that the destination reports the source's compacted revision as the
// start of its history.
func TestMigratedHistoryBeginsAtTheCompaction(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, to := startPair(t, b)
	source := client(t, from[0].client, "")
	do(t, source, clientv3.OpPut("a", "1"), clientv3.OpPut("b", "1"), clientv3.OpPut("a", "2"), clientv3.OpPut("b", "2"))
	_, err := source.Compact(t.Context(), 4, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	since := func() int64 {
		versions, err := historypb.NewHistoryClient(client(t, to[0].client, "").ActiveConnection()).
			Versions(t.Context(), &historypb.VersionsRequest{Key: []byte("a")})
		require.NoError(t, err)
		first, err := versions.Recv()
		require.NoError(t, err)
		return first.Head.Since
	}
	mirrorOnce(t, b, from[0].client, to[0].client)
	require.EqualValues(t, 4, since())

	// While the migration pauses, the source compacts revisions 6 and 7.
	do(t, source, clientv3.OpPut("a", "3"), clientv3.OpPut("a", "4"), clientv3.OpPut("a", "5"))
	_, err = source.Compact(t.Context(), 8, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	finish(t, b, from[0].client, to[0].client)
	require.EqualValues(t, 8, since())

	// Base must remain 4, the source's compacted revision when the migration began. Older releases of "migrate" rely on
	// Base to detect that the source has compacted since then.
	st, err := migrationpb.NewMigrationClient(client(t, to[0].client, "").ActiveConnection()).Status(t.Context(), &migrationpb.StatusRequest{})
	require.NoError(t, err)
	require.EqualValues(t, 4, st.Base)
}

// TestMigrationThroughProxy migrates through etcd's grpc-proxy, which changes the codes of errors.
func TestMigrationThroughProxy(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, to := startPair(t, b)
	proxy := newMemberURLs(t, 1)[0].client
	server.RunProgram(t, exec.CommandContext(t.Context(), b.etcd, "grpc-proxy", "start", "--data-dir="+t.TempDir(),
		"--endpoints="+from[0].client, "--listen-addr="+strings.TrimPrefix(proxy, "http://")), filepath.Join(t.TempDir(), "proxy.log"))
	source := client(t, from[0].client, "")
	for range 2 {
		do(t, source, clientv3.OpPut("a", "1"), clientv3.OpPut("a", "2"), clientv3.OpPut("b", "1"))
		_, err := source.Compact(t.Context(), revisionOf(t, source)-1, clientv3.WithCompactPhysical())
		require.NoError(t, err)
		mirrorOnce(t, b, proxy, to[0].client)
	}
	finish(t, b, proxy, to[0].client)
}

// TestMigrationNoticesSkippedRevision drops a response of the source's watch, as an old etcd may do.
func TestMigrationNoticesSkippedRevision(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, to := startPair(t, b)
	source := client(t, from[0].client, "")
	dst := client(t, to[0].client, "")
	do(t, source, clientv3.OpPut("a", "1"))
	dropped := make(chan struct{})
	drop := sync.OnceFunc(func() { close(dropped) })
	m := newMigration(t, b, relayBothWays(t, from[0].client, func(string, int) bool { return true }, func(method string, message []byte) bool {
		if method != "Watch" || !bytes.Contains(message, []byte("skipped")) {
			return true
		}
		drop()
		return false
	}), to[0].client)
	kill, _ := m.start()
	waitForText(t, m.output, "in step")
	do(t, source, clientv3.OpPut("skipped", "1"))
	<-dropped
	do(t, source, clientv3.OpPut("b", "1"))
	waitForRevision(t, dst, revisionOf(t, source))
	kill()
	finish(t, b, from[0].client, to[0].client)
}

// TestMigrationGapSurvivesLateBatch runs migrate across a gap, a range of revisions that the source has compacted. A
// late batch from an earlier, killed migrate process must not disturb the run.
func TestMigrationGapSurvivesLateBatch(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, to := startPair(t, b)
	source := client(t, from[0].client, "")
	dst := client(t, to[0].client, "")
	do(t, source, clientv3.OpPut("gone/early", "1"), clientv3.OpPut("a", "1"))
	mirrorOnce(t, b, from[0].client, to[0].client)
	do(t, source, clientv3.OpPut("gone/late", "1"), clientv3.OpDelete("gone/", clientv3.WithPrefix()),
		clientv3.OpPut("a", "2"), clientv3.OpPut("a", "3"), clientv3.OpPut("b", "1"), clientv3.OpPut("c", "1"))
	compacted, err := source.Compact(t.Context(), revisionOf(t, source), clientv3.WithCompactPhysical())
	require.NoError(t, err)

	var batches atomic.Int64
	gate := make(chan struct{})
	release := sync.OnceFunc(func() { close(gate) })
	defer release()
	m := newMigration(t, b, from[0].client, relay(t, to[0].client, func(method string, _ int) bool {
		if method == "Mirror" {
			batches.Add(1)
			<-gate
		}
		return true
	}))
	m.start()
	require.Eventually(t, func() bool { return batches.Load() > 0 }, testTimeout, 20*time.Millisecond)
	// Simulate a delayed batch from an earlier "migrate" process. The batch takes revision 4, which the running process
	// is about to use for different changes.
	late, err := migrationpb.NewMigrationClient(dst.ActiveConnection()).Mirror(t.Context())
	require.NoError(t, err)
	require.NoError(t, late.Send(&migrationpb.MirrorRequest{
		ClusterId: compacted.Header.ClusterId, After: 3,
		Revisions: []*migrationpb.Revision{{Revision: 4, Changes: []*migrationpb.Change{
			{Key: []byte("gone/late"), Value: []byte("1"), CreateRevision: 4, Version: 1},
		}}},
	}))
	_, err = late.Recv()
	require.NoError(t, err)

	// Let one batch through, so that the destination is only partly caught up. A backup taken now would hold a
	// state that the source never had.
	gate <- struct{}{}
	require.Eventually(t, func() bool { return revisionOf(t, dst) > 4 }, testTimeout, 20*time.Millisecond)
	middle := revisionOf(t, dst)
	repository := filepath.Join(t.TempDir(), "repository")
	refusal, err := exec.CommandContext(t.Context(), b.pebbledash, "backup", "create", "--endpoints="+to[0].client, "--repository="+repository).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(refusal), "still copying a snapshot")

	release()
	waitForText(t, m.output, "in step")
	backup(t, b.pebbledash, to[0].client, repository)
	run(t, b.pebbledash, "backup", "verify", "--repository="+repository)
	out, err := m.finish()
	require.NoError(t, err, out)
	require.Less(t, middle, compacted.Header.Revision)
}
