package convert

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestThereAndBack(t *testing.T) {
	c := newCluster(t, 3)
	c.members[1].Config().Args = []string{"--wal-dir=" + t.TempDir() + "/wal"}
	c.startEtcd()
	c.writeRandomly(0, 1, 50)
	clusterID := must(c.client(0).MemberList(c.ctx())).Header.ClusterId

	t.Log("The operator gives up after one member.")
	c.stop(0)
	before := c.files(0)
	c.swap(0, c.ours)
	c.awaitPage(0, "/readyz?verbose", "m3 ("+c.members[2].Config().PeerURL+") still runs etcd")
	c.awaitPage(0, "/livez", "ok")
	require.Contains(t, c.run(1, "revert", c.path(0, "")), "just start etcd")
	require.Equal(t, before, c.files(0))
	c.swap(0, c.etcd)
	c.awaitHealth()

	t.Log("The first member lags, and the others are killed.")
	c.swap(0, c.ours)
	c.put(1, "after", "the first swap")
	c.writeRandomly(1, 2, 50)
	want := c.dump(1)
	for i := 1; i < 3; i++ {
		require.NoError(t, c.members[i].Kill())
		c.swap(i, c.ours)
	}
	c.awaitHealth()
	c.requireAll(want)
	require.Equal(t, clusterID, must(c.client(0).MemberList(c.ctx())).Header.ClusterId)
	require.Contains(t, c.refusal(2, c.etcd), "snap")

	t.Log("The way back needs all members.")
	require.Contains(t, c.run(1, "revert", c.path(2, "")), "start all members")
	require.Contains(t, c.run(1, "revert", c.path(0, "")), "m3 is not running")
	require.Contains(t, c.run(1, "revert", "--dry-run", c.path(0, "")), "m3 is not running")
	c.swap(2, c.ours)
	c.awaitHealth()
	c.writeRandomly(2, 3, 50)
	c.run(0, "revert", "--dry-run", c.path(2, ""))
	want = c.dump(2)
	c.run(0, "revert", c.path(2, ""))
	c.swap(1, c.ours)
	c.awaitPage(1, "/readyz?verbose", "ready for etcd")
	c.swapAll(c.etcd)
	c.requireAll(want)

	t.Log("A second conversion, after which a member loses its folder.")
	c.put(0, "in etcd", "again")
	want = c.dump(0)
	c.swapAll(c.ours)
	c.stop(0)
	require.NoError(t, os.RemoveAll(c.path(0, "member")))
	c.swap(0, c.ours)
	c.awaitHealth()
	require.Equal(t, want[len(want)-1], c.dump(0)[len(want)-1])
}

func TestNoAcknowledgedWriteIsLost(t *testing.T) {
	c := newCluster(t, 3)
	c.startEtcd()
	var writers sync.WaitGroup
	var isDone atomic.Bool
	acknowledged := []map[string]int64{{}, {}, {}}
	for i := range 3 {
		client := c.client(i)
		writers.Go(func() {
			for n := i; !isDone.Load() && t.Context().Err() == nil; n += 3 {
				if r, err := client.Put(t.Context(), strconv.Itoa(n), ""); err == nil {
					acknowledged[i][strconv.Itoa(n)] = r.Header.Revision
				}
			}
		})
	}
	awaitWrite := func() { require.NotEmpty(t, (<-c.client(0).Watch(c.ctx(), "", clientv3.WithPrefix())).Events) }
	awaitWrite()
	for i, m := range c.members {
		require.NoError(t, m.Kill())
		c.swap(i, c.ours)
	}
	c.awaitHealth()
	awaitWrite()
	require.NotContains(t, c.run(0, "revert", c.path(0, "")), "modified concurrently", "a race between the members is no reason to wait")
	c.swapAll(c.etcd)
	isDone.Store(true)
	writers.Wait()
	c.put(0, "last", "")
	c.requireAll(c.dump(0))
	stored := map[string]int64{}
	for _, kv := range must(c.client(0).Get(c.ctx(), "", clientv3.WithPrefix())).Kvs {
		stored[string(kv.Key)] = kv.ModRevision
	}
	for _, keys := range acknowledged {
		require.Subset(t, stored, keys)
	}
}

func TestFullDisk(t *testing.T) {
	c := newCluster(t, 3)
	dir := c.path(0, "")
	require.NoError(t, os.MkdirAll(dir, 0o700))
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=200m"); err != nil {
		t.Skip("cannot mount a small file system:", err)
	}
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	resize := func(size string) {
		require.NoError(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size="+size))
	}
	c.swapAll(c.etcd)
	c.put(0, "a", "1")
	want := c.dump(0)
	for i := range 3 {
		c.swap(i, c.ours)
	}
	require.Regexp(t, "is full.*unchanged", c.awaitExit(0))
	c.swapAll(c.etcd)
	c.requireAll(want)
	resize("400m")
	c.swapAll(c.ours)

	resize("200m")
	require.Regexp(t, "m1 cannot.*no space", c.run(1, "revert", c.path(1, "")))
	c.awaitHealth()
	c.requireAll(want)
	resize("400m")
	c.run(0, "revert", c.path(1, ""))
	c.swapAll(c.etcd)
	c.requireAll(want)
}

func TestNeverBesideEtcd(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.etcd)
	c.stop(0)
	db := c.path(0, "member/snap/db")
	for _, state := range []string{"new", "existing"} {
		c.members[0].Config().DataDir = t.TempDir()
		c.members[0].Config().Args = []string{"--initial-cluster-state=" + state}
		require.Contains(t, c.refusal(0, c.ours), "runs etcd")
	}
	c.run(0, "snapshot", "restore", db, "--skip-hash-check", "--data-dir", c.path(0, ""))
	require.Contains(t, c.refusal(0, c.ours), "runs etcd")
}

func TestLastSurvivor(t *testing.T) {
	c := newCluster(t, 2)
	c.swapAll(c.etcd)
	c.put(0, "a", "1")
	require.NoError(t, c.members[1].Kill())
	c.members, c.members[0].Config().Args = c.members[:1], []string{"--force-new-cluster"}
	c.swapAll(c.ours)
	require.Len(t, must(c.client(0).Get(c.ctx(), "a")).Kvs, 1)
}

// The first member's list of members is outdated when the others follow.
func TestMemberRemovedMeanwhile(t *testing.T) {
	c := newCluster(t, 3, "--strict-reconfig-check=false")
	c.swapAll(c.etcd)
	c.swap(0, c.ours)
	c.put(1, "a", "1")
	must(c.client(1).MemberRemove(c.ctx(), must(c.client(2).Get(c.ctx(), "a")).Header.MemberId))
	c.stop(2)
	c.members = c.members[:2]
	c.swap(1, c.ours)
	c.awaitHealth()
	require.Len(t, must(c.client(0).MemberList(c.ctx())).Members, 2)
	require.Len(t, must(c.client(0).Get(c.ctx(), "a")).Kvs, 1)
}

func TestRevertOfCopyLeavesOriginalLog(t *testing.T) {
	walDir := "--wal-dir=" + t.TempDir() + "/wal"
	c := newCluster(t, 1, walDir)
	c.swapAll(c.ours)
	c.put(0, "a", "1")
	want := c.dump(0)
	c.stop(0)
	copied := t.TempDir()
	require.NoError(t, os.CopyFS(copied, os.DirFS(c.path(0, ""))))
	require.Contains(t, c.run(1, "revert", copied), "if this directory is a copy")
	c.run(0, "revert", "--dry-run", c.path(0, ""), walDir)
	require.FileExists(t, c.path(0, "member/VERSION"))
	c.run(0, "revert", c.path(0, ""), walDir)
	c.swapAll(c.etcd)
	c.requireAll(want)
}

// etcd's units allow a start 90 seconds, and a conversion may need more.
func TestConversionExtendsStartTimeout(t *testing.T) {
	c := newCluster(t, 1)
	socket := fmt.Sprint("@pebbledash-notify-", os.Getpid())
	systemd := must(net.ListenPacket("unixgram", socket))
	defer systemd.Close()
	c.swapAll(c.etcd)
	c.members[0].Config().Env = []string{"NOTIFY_SOCKET=" + socket}
	c.swapAll(c.ours)
	message := make([]byte, 100)
	n, _, err := systemd.ReadFrom(message)
	require.NoError(t, err)
	require.Equal(t, "EXTEND_TIMEOUT_USEC=86400000000", string(message[:n]))
}
