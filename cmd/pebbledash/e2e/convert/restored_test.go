package convert

import (
	"io"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// snapshots returns two snapshots, and leaves the members stopped.
func (c *cluster) snapshots() (older, newer string) {
	c.swapAll(c.ours)
	c.put(0, "key", "old")
	older = c.save(0)
	c.put(0, "key", "new")
	defer c.killAll()
	return older, c.save(0)
}

func TestRestoredMajorityServes(t *testing.T) {
	c := newCluster(t, 3)
	older, newer := c.snapshots()
	for i := range 2 {
		c.restore(i, newer)
	}
	c.swap(0, c.ours)
	c.awaitPage(0, "/readyz?verbose", "needs 2 members")
	c.swap(1, c.ours)
	c.put(0, "after", "the restore")
	c.restore(2, older)
	c.swap(2, c.ours)
	c.awaitPage(2, "/readyz?verbose", "on other data")
	c.stop(2)
	c.restore(2, newer)
	c.swap(2, c.ours)
	c.awaitHealth()
	c.requireAll(c.dump(0))
	require.Equal(t, "new", c.value(2, "key"))
}

func TestWaitingMemberDoesNotBlockRestore(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.ours)
	c.put(0, "key", "saved")
	file := c.save(0)
	c.stop(1)
	c.stop(2)
	require.NoError(t, os.RemoveAll(c.path(2, "")))
	c.swap(2, c.ours)
	c.awaitPage(2, "/readyz?verbose", "waits for the other members")
	c.awaitPage(2, "/metrics", "\netcd_server_has_leader 0\n")
	c.stop(0)
	for i := range 2 {
		c.restore(i, file)
	}
	c.swap(0, c.ours)
	c.awaitPage(0, "/readyz?verbose", "needs 2 members")
	c.awaitPage(0, "/metrics", "\netcd_server_has_leader 0\n")
	c.swap(1, c.ours)
	c.awaitHealth()
	require.Equal(t, "saved", c.value(2, "key"))
}

func TestSurvivorWithoutQuorumDoesNotBlockRestore(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.ours)
	c.put(0, "key", "saved")
	file := c.save(0)
	for i := range 2 {
		c.stop(i)
		c.restore(i, file)
	}
	c.swap(0, c.ours)
	c.swap(1, c.ours)
	c.awaitPage(0, "/health", `"true"`)
	require.Equal(t, "saved", c.value(0, "key"))
	require.True(t, c.members[2].IsRunning())
}

func TestRestoredFromDifferentSnapshots(t *testing.T) {
	c := newCluster(t, 3)
	older, newer := c.snapshots()
	for i, file := range []string{newer, older, older} {
		c.restore(i, file)
		c.swap(i, c.ours)
		c.awaitPage(i, "/readyz?verbose", "restored")
	}
	for i := range 3 {
		c.awaitPage(i, "/readyz?verbose", "different snapshots")
	}
	c.stop(1)
	c.restore(1, newer)
	c.swap(1, c.ours)
	c.awaitPage(2, "/readyz?verbose", "move this member's folder")
	c.stop(2)
	c.put(0, "after", "the restore")
	require.NoError(t, os.RemoveAll(c.path(2, "member")))
	c.members[2].Config().Args = []string{"--initial-cluster-state=existing"}
	c.swap(2, c.ours)
	c.awaitHealth()
	require.Equal(t, "new", c.value(2, "key"))
}

// One restored member must not pass for a majority if etcd has run on the others.
func TestRestoredBesideUsedDirectories(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.etcd)
	file := c.save(0)
	c.killAll()
	for i, program := range []string{c.ours, c.etcd, c.etcd} {
		c.restore(i, file)
		c.swap(i, program)
	}
	c.put(1, "key", "in etcd")
	c.awaitPage(0, "/readyz?verbose", "still runs etcd")
	c.swap(1, c.ours)
	c.swap(2, c.ours)
	c.awaitHealth()
	require.Equal(t, "in etcd", c.value(0, "key"))
}

// The member does not wait for a read to time out.
func TestSnapshotWithoutQuorum(t *testing.T) {
	c := newCluster(t, 2)
	c.swapAll(c.ours)
	c.put(0, "key", "value")
	require.NoError(t, c.members[1].Kill())
	require.Contains(t, string(must(io.ReadAll(must(c.client(0).Snapshot(c.ctx()))))), "value")
	c.stop(0)
	require.Contains(t, c.log(0), "most voters are disconnected")
}
