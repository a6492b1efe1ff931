package group

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// isolate cuts all links between a replica and the others.
func (c *cluster) isolate(n *node) {
	for _, m := range c.nodes {
		c.cut[n.id*10+m.id] = true
		c.cut[m.id*10+n.id] = true
	}
	c.net = nil
}

// TestLaggingMemberDelaysCampaign checks that a lagging member gives the others time to campaign first. If none of them
// does, the lagging member campaigns.
func TestLaggingMemberDelaysCampaign(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	c.isolate(c.elect(1))
	behind := c.nodes[1]
	other := c.nodes[2]
	behind.group.cfg.Behind = func() bool { return true }
	require.NoError(t, other.group.rn.ForgetLeader())
	ticks := 0
	for ; behind.leaderTerm == 0 && ticks < 200; ticks++ {
		behind.tick()
		c.runUntilIdle(behind, other)
	}
	require.NotZero(t, behind.leaderTerm, "nobody leads")
	require.Greater(t, ticks, yieldTimeouts*behind.group.cfg.ElectionTicks)
	clear(c.cut)
}

// TestNoTransferToALaggingReplica checks that leadership is not transferred to a replica that needs a snapshot. Such a
// transfer would block the group.
func TestNoTransferToALaggingReplica(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	far := c.nodes[2]
	c.isolate(far)
	p := a.propose(put("missed", 1))
	c.runUntilIdle(c.nodes[:2]...)
	p.requireSuccess(t)
	require.NoError(t, a.group.cfg.Log.Truncate(a.group.AppliedIndex()))
	a.group.TransferLeadership(far.id)
	a.runOnce()
	p = a.propose(put("next", 1))
	c.runUntilIdle(c.nodes[:2]...)
	p.requireSuccess(t)
	require.Zero(t, a.group.Refused())
	clear(c.cut)
}
