package member_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// After a restart, core has forgotten a removed member's address, but another group still needs that member's vote.
func TestRemovedMemberVotesAfterRestart(t *testing.T) {
	simulate(t, testRemovedMemberVotesAfterRestart)
}

func testRemovedMemberVotesAfterRestart(t *testing.T) {
	c := newCluster(t, 2, withStableLeader)
	last := c.leader()
	removed := c.nodes[1-slices.Index(c.nodes, last)].id()
	last.put("k", "before")
	c.eventually(last.LeadersArePlaced, "the leader does not lead all groups")
	last.StopLastGroup()
	c.eventually(func() bool {
		last.RemoveFromCore(removed)
		return len(last.Members()) == 1
	}, "the member is not removed")
	require.Contains(t, last.Groups()[len(groupKeys)-1].Voters, removed)
	last.close()
	c.open(last)
	last.put("k", "after")
	require.Error(t, <-c.nodes[1-slices.Index(c.nodes, last)].failed)
}
