package group

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// newLeaderlessCluster returns five replicas that know of their leader's end. The first survivor lacks the last entry if
// hasLaggard is set.
func newLeaderlessCluster(t *testing.T, hasLaggard bool) (c *cluster, survivors []*node, term uint64) {
	t.Helper()
	c = newCluster(t, 1, 5, false)
	lost := c.elect(1)
	survivors = c.nodes[1:]
	if hasLaggard {
		c.isolate(survivors[0])
		p := lost.propose(put("missed", 1))
		c.runUntilIdle(c.nodes...)
		p.requireSuccess(t)
		clear(c.cut)
	}
	c.isolate(lost)
	for _, n := range survivors {
		n.group.ReportMemberDown(lost.id, false)
	}
	c.runUntilIdle(survivors...)
	return c, survivors, lost.leaderTerm
}

// Of two rivals, the one with the greater ID stands back, whenever it starts its own pre-vote.
func TestRivalStandsBack(t *testing.T) {
	for _, start := range []string{"before the other's request", "in the same turn", "after its answer"} {
		t.Run(start, func(t *testing.T) {
			c, survivors, term := newLeaderlessCluster(t, false)
			defer c.closeAll()
			winner := survivors[0]
			rival := survivors[1]
			winner.group.RequestLeadership(false)
			winner.runOnce()
			requests := len(c.net)
			if start == "before the other's request" {
				rival.group.RequestLeadership(false)
				rival.runOnce()
			}
			for range requests {
				c.deliver(false)
			}
			if start == "after its answer" {
				rival.runOnce()
			}
			if start != "before the other's request" {
				rival.group.RequestLeadership(false)
			}
			// The rival gets a quorum of pre-votes before the winner runs again.
			c.runUntilIdle(survivors[1:]...)
			require.Equal(t, term, rival.group.Status().Term)
			c.runUntilIdle(survivors...)
			require.Equal(t, term+1, winner.leaderTerm)
		})
	}
}

// A replica that has offered to campaign, and is lost, does not keep the others from electing a leader.
func TestSuccessorIsLost(t *testing.T) {
	c, survivors, term := newLeaderlessCluster(t, true)
	defer c.closeAll()
	laggard := survivors[0]
	laggard.group.RequestLeadership(false)
	c.runUntilIdle(laggard, survivors[1])
	require.Equal(t, []uint64{survivors[1].id}, laggard.group.nomination.successors[:1])
	c.isolate(survivors[1])

	rest := []*node{laggard, survivors[2], survivors[3]}
	for ticks := 0; laggard.group.Status().Leader == 0; ticks++ {
		require.Less(t, ticks, 2*resultTicks)
		for _, n := range rest {
			n.tick()
		}
		laggard.group.RequestLeadership(false)
		c.runUntilIdle(rest...)
	}
	require.Equal(t, term+1, laggard.group.Status().Term)
}
