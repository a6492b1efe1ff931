package snapshot

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// restoreCommands holds command lines that restore a data directory. They lack the flags that name the member.
type restoreCommands struct {
	// Each command restores a different copy of the store:
	//   - laterBackup has one more write than backup.
	//   - laterSnapshot has the same revision as snapshot, but one more lease.
	backup, laterBackup, snapshot, laterSnapshot []string
}

func takeCopies(t *testing.T, b binaries) (r restoreCommands) {
	t.Helper()
	one := newMemberURLs(t, 1)
	dir := t.TempDir()
	released := server.PreviousRelease(t)
	s := start(t, released, filepath.Join(dir, "data"), one, 0)
	defer server.End(t, s)
	c := client(t, one[0].client, "")
	repository := filepath.Join(dir, "repository")
	for i, command := range []*[]string{&r.backup, &r.laterBackup} {
		do(t, c, clientv3.OpPut("key", fmt.Sprint(i)))
		*command = []string{b.pebbledash, "backup", "restore", backup(t, released, one[0].client, repository, "--full").ID, "--repository=" + repository}
	}
	for i, command := range []*[]string{&r.snapshot, &r.laterSnapshot} {
		_, err := c.Grant(t.Context(), 3600)
		require.NoError(t, err)
		file := filepath.Join(dir, fmt.Sprint(i, ".db"))
		run(t, b.etcdctl, "--endpoints="+one[0].client, "snapshot", "save", file)
		*command = []string{b.pebbledash, "snapshot", "restore", file}
	}
	return r
}

func withBumpRevision(command []string, by int) []string {
	return slices.Concat(command, []string{"--mark-compacted", fmt.Sprint("--bump-revision=", by)})
}

// withReleasedBinary returns a copy of command that runs the previous release instead of the current version.
func withReleasedBinary(t *testing.T, command []string) []string {
	t.Helper()
	return append([]string{server.PreviousRelease(t)}, command[1:]...)
}

// originFile returns the path of the file that tells which data member i was restored from.
func originFile(dir string, i int) string {
	return filepath.Join(fmt.Sprint(dir, i), "member", "ORIGIN")
}

// restoreEach restores the data directory of member i with commands[i], skipping nil commands. It returns the directory
// prefix to pass to startAll.
func restoreEach(t *testing.T, urls []memberURLs, commands ...[]string) (dir string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "m")
	for i, command := range commands {
		if command != nil {
			run(t, command[0], slices.Concat(command[1:], []string{
				fmt.Sprint("--data-dir=", dir, i), fmt.Sprint("--name=m", i),
				"--initial-cluster=" + initialCluster(urls), "--initial-advertise-peer-urls=" + urls[i].peer,
			})...)
		}
	}
	return dir
}

// startAsync starts a member, and does not wait for it.
func startAsync(t *testing.T, binary, dir string, urls []memberURLs, i int, args ...string) *server.Server {
	t.Helper()
	s, err := server.New(server.Config{
		Binary: binary, Name: fmt.Sprint("m", i), DataDir: fmt.Sprint(dir, i),
		ClientURL: urls[i].client, PeerURL: urls[i].peer, InitialCluster: initialCluster(urls), Args: args,
	})
	require.NoError(t, err)
	require.NoError(t, s.StartAsync())
	t.Cleanup(func() { server.End(t, s) })
	return s
}

const (
	readyText   = "ready to serve client requests"
	refusalText = "restore all members from the same backup"
)

// requireRefusal waits until s logs that the members were restored from different data. It fails if s serves clients.
func requireRefusal(t *testing.T, s *server.Server) {
	t.Helper()
	log := waitForText(t, s.LogPath(), refusalText, readyText)
	require.NotContains(t, log, readyText, "the member serves, but must be refused")
}

// TestDifferentRestoresDoNotFormCluster starts pairs of members whose initial states differ.
func TestDifferentRestoresDoNotFormCluster(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	r := takeCopies(t, b)
	for name, pair := range map[string][][]string{
		"backups":                   {r.backup, r.laterBackup},
		"snapshots of one revision": {r.snapshot, r.laterSnapshot},
		"bumps":                     {withBumpRevision(r.snapshot, 100), withBumpRevision(r.snapshot, 1000)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			urls := newMemberURLs(t, 2)
			dir := restoreEach(t, urls, pair...)
			one := startAsync(t, b.pebbledash, dir, urls, 0)
			other := startAsync(t, b.pebbledash, dir, urls, 1)
			requireRefusal(t, one)
			requireRefusal(t, other)
		})
	}
	t.Run("restored by a release that wrote no origin", func(t *testing.T) {
		t.Parallel()
		urls := newMemberURLs(t, 2)
		dir := restoreEach(t, urls, withBumpRevision(r.backup, 100), withBumpRevision(r.laterBackup, 100))
		for i := range urls {
			require.NoError(t, os.Remove(originFile(dir, i)))
		}
		one := startAsync(t, b.pebbledash, dir, urls, 0)
		requireRefusal(t, startAsync(t, b.pebbledash, dir, urls, 1))
		requireRefusal(t, one)
	})
	// The restored member tells the empty one that it lacks the cluster's data. That may happen before they first connect,
	// so neither needs to have refused the other.
	t.Run("one is not restored", func(t *testing.T) {
		t.Parallel()
		urls := newMemberURLs(t, 2)
		dir := restoreEach(t, urls, r.snapshot, nil)
		for _, s := range []*server.Server{startAsync(t, b.pebbledash, dir, urls, 0), startAsync(t, b.pebbledash, dir, urls, 1)} {
			log := waitForText(t, s.LogPath(), "too few members have usable data for a quorum", readyText)
			require.NotContains(t, log, readyText, "the member serves without a quorum on the restored data")
		}
	})
}

// TestEqualRestoresFormCluster restores two members from the same backup, with different versions of the
// program. The two must form a cluster. They must refuse a third member that was restored from another backup.
func TestEqualRestoresFormCluster(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	r := takeCopies(t, b)
	urls := newMemberURLs(t, 4)
	right := withBumpRevision(r.laterBackup, 1000)
	dir := restoreEach(t, urls[:3], right, withReleasedBinary(t, right), withBumpRevision(r.backup, 1000))
	first := []*server.Server{
		startAsync(t, b.pebbledash, dir, urls[:3], 0, "--strict-reconfig-check=false"),
		startAsync(t, b.pebbledash, dir, urls[:3], 1, "--strict-reconfig-check=false"),
	}
	odd := startAsync(t, b.pebbledash, dir, urls[:3], 2)
	requireRefusal(t, odd)
	for _, s := range first {
		waitForText(t, s.LogPath(), readyText)
	}
	// A new member can join. It too refuses the member that was restored from the other backup.
	_, err := client(t, urls[0].client, "").MemberAddAsLearner(t.Context(), []string{urls[3].peer})
	require.NoError(t, err)
	joined := startAsync(t, b.pebbledash, dir, urls, 3, "--initial-cluster-state=existing")
	waitForText(t, joined.LogPath(), readyText)
	waitForText(t, joined.LogPath(), refusalText)

	requireRefusal(t, odd)
	require.NoError(t, odd.Kill())
	// Restore the refused member from the right backup, and run it with the previous release.
	mended := startAsync(t, withReleasedBinary(t, right)[0], restoreEach(t, urls[:3], nil, nil, withReleasedBinary(t, right)), urls[:3], 2)
	waitForText(t, mended.LogPath(), readyText)
}

// TestCorruptCheckSeesDifferentRestores restores one of three members from a later backup. The corruption check
// must raise an alarm for that member, even though its compacted revision differs from that of the others. The
// recovery steps in docs/operations/emergency.md must then repair the cluster.
func TestCorruptCheckSeesDifferentRestores(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	r := takeCopies(t, b)
	older := withBumpRevision(r.backup, 1000)
	newer := withBumpRevision(r.laterBackup, 1000)
	urls := newMemberURLs(t, 3)
	dir := restoreEach(t, urls, older, older, newer)
	// Member 2 was restored from a different backup. Start it last, so that it does not become the leader.
	startInOrder := func(args ...string) []*server.Server {
		members := []*server.Server{startAsync(t, b.pebbledash, dir, urls, 0, args...), startAsync(t, b.pebbledash, dir, urls, 1, args...)}
		waitForText(t, members[0].LogPath(), readyText)
		waitForText(t, members[1].LogPath(), readyText)
		return append(members, startAsync(t, b.pebbledash, dir, urls, 2, args...))
	}
	// Old releases let such members form a cluster. A false origin has the same effect.
	origin, err := os.ReadFile(originFile(dir, 0))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(originFile(dir, 2), origin, 0o600))
	members := startInOrder()
	waitForText(t, members[2].LogPath(), readyText)
	odd, err := client(t, urls[2].client, "").Status(t.Context(), urls[2].client)
	require.NoError(t, err)
	restart := func(args ...string) {
		for _, s := range members {
			require.NoError(t, s.Kill())
			require.NoError(t, os.Remove(s.LogPath()))
		}
		members = startInOrder(args...)
	}
	restart("--corrupt-check-time=200ms")
	c := client(t, urls[0].client, "")
	require.Eventually(t, func() bool {
		list, err := c.AlarmList(t.Context())
		return err == nil && slices.ContainsFunc(list.Alarms, func(a *pb.AlarmMember) bool {
			return a.Alarm == pb.AlarmType_CORRUPT && a.MemberID == odd.Header.MemberId
		})
	}, testTimeout, 50*time.Millisecond)

	// Restart without --corrupt-check-time, so that no corruption check raises the alarm again after it is
	// disarmed.
	restart("--strict-reconfig-check=false")
	c = client(t, urls[0].client, "")
	_, err = c.Put(t.Context(), "k", "v")
	require.ErrorIs(t, err, rpctypes.ErrCorrupt)
	_, err = c.MemberRemove(t.Context(), odd.Header.MemberId)
	require.NoError(t, err)
	_ = members[2].Kill() // A removed member may have exited already.
	_, err = c.AlarmDisarm(t.Context(), &clientv3.AlarmMember{})
	require.NoError(t, err)
	_, err = c.MemberAdd(t.Context(), []string{urls[2].peer})
	require.NoError(t, err)
	added := startAsync(t, b.pebbledash, filepath.Join(t.TempDir(), "data"), urls, 2, "--initial-cluster-state=existing")
	waitForText(t, added.LogPath(), readyText)
	_, err = c.Put(t.Context(), "k", "v")
	require.NoError(t, err)
	want, err := c.Get(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	got, err := client(t, urls[2].client, "").Get(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(want.Kvs), fmt.Sprint(got.Kvs))
}
