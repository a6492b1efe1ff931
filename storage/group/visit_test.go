package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
)

// steadyCluster returns a cluster whose groups let visitors in, and its leader.
func steadyCluster(t *testing.T, size int) (*cluster, *node) {
	t.Helper()
	c := newCluster(t, 1, size, false)
	t.Cleanup(c.closeAll)
	leader := c.elect(1)
	c.runUntilIdle(c.nodes...)
	c.hasVisits = true
	for _, n := range c.nodes {
		n.runOnce()
		n.isWoken()
		require.True(t, n.group.isSteady)
	}
	return c, leader
}

// isWoken reports whether the loop has been signalled since the last call.
func (n *node) isWoken() bool {
	select {
	case <-n.group.inbox.wake:
		return true
	default:
		return false
	}
}

// runWithoutLoops runs the network, the log writers and the appliers until they have no more work.
func (c *cluster) runWithoutLoops() {
	for isBusy := true; isBusy; {
		isBusy = len(c.net) > 0
		for len(c.net) > 0 {
			c.deliver(false)
		}
		for _, n := range c.nodes {
			isBusy = isBusy || len(n.writer.queue)+len(n.group.applier.queue) > 0
			n.writeAll()
			for len(n.group.applier.queue) > 0 {
				n.apply()
			}
		}
	}
}

// A write wakes a loop only for its evaluation. Heartbeats wake none.
func TestQuietGroupNeedsNoLoop(t *testing.T) {
	c, leader := steadyCluster(t, 3)
	p := leader.propose(put("a", 1))
	leader.isWoken()
	leader.runOnce()
	c.runWithoutLoops()
	require.True(t, p.Answered())

	leader.group.Tick()
	require.Len(t, c.net, 2)
	c.runWithoutLoops()
	for _, n := range c.nodes {
		require.Equal(t, leader.group.AppliedIndex(), n.group.AppliedIndex())
		require.False(t, n.isWoken(), "replica %d", n.id)
	}
}

func TestVisitorLeavesNewTermToLoop(t *testing.T) {
	c, leader := steadyCluster(t, 3)
	term := leader.group.Status().Term + 1
	leader.group.Step(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(2)), To: &leader.id, Term: &term})
	require.NotZero(t, leader.leaderTerm, "the observer is called on the loop")
	require.Empty(t, c.net)
	require.True(t, leader.isWoken())
	leader.runOnce()
	require.Zero(t, leader.leaderTerm)
}

func TestVisitorReadsNoDisk(t *testing.T) {
	c, leader := steadyCluster(t, 3)
	c.isolate(c.nodes[2])
	leader.propose(put("a", 1))
	leader.runOnce()
	c.runWithoutLoops()
	log := leader.group.cfg.Log
	log.tail = nil
	log.tailSize = 0
	leader.runOnce()
	leader.isWoken()

	leader.group.Tick()
	require.Empty(t, c.net, "the third replica needs an entry that is only on the disk")
	require.True(t, leader.isWoken())
}

func TestIsConfirmedBy(t *testing.T) {
	c, leader := steadyCluster(t, 3)
	term := leader.group.Status().Term
	require.True(t, leader.group.IsConfirmedBy(2, term))
	require.False(t, leader.group.IsConfirmedBy(2, term+1))
	require.False(t, leader.group.IsConfirmedBy(2, term-1))
	require.False(t, leader.group.IsConfirmedBy(1, term), "a member counts once")
	require.False(t, leader.group.IsConfirmedBy(4, term), "only a voter counts")
	require.False(t, c.nodes[1].group.IsConfirmedBy(3, term), "only the leader may ask")

	_, leader = steadyCluster(t, 4)
	require.False(t, leader.group.IsConfirmedBy(2, leader.group.Status().Term), "two of four are no quorum")
}
