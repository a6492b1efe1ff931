package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
)

// TestVoterAwaitsTheResult checks that a replica does not campaign against the candidate that it has just voted for. A
// deposed sequencer asks for that, if it hears of a group's election before it hears of core's.
func TestVoterAwaitsTheResult(t *testing.T) {
	// vote transfers the leadership, and stops when the old leader has voted for its successor.
	vote := func(t *testing.T, c *cluster) (voter, candidate *node, term uint64) {
		t.Helper()
		voter = c.elect(1)
		candidate = c.nodes[1]
		voter.group.TransferLeadership(candidate.id)
		c.runUntilIdle(voter)
		for candidate.runOnce(); len(candidate.writer.queue) > 0; candidate.runOnce() {
			candidate.write()
		}
		c.runUntilIdle(voter)
		s := voter.group.rn.BasicStatus()
		require.Equal(t, candidate.id, s.GetVote())
		require.Equal(t, raft.None, s.Lead)
		return voter, candidate, s.GetTerm()
	}

	t.Run("the candidate wins", func(t *testing.T) {
		c := newCluster(t, 1, 3, false)
		defer c.closeAll()
		voter, candidate, term := vote(t, c)
		voter.tick() // A tick can follow the vote at once.
		voter.group.RequestLeadership(true)
		c.runUntilIdle(c.nodes...)
		require.Equal(t, term, candidate.leaderTerm)
		require.Equal(t, term, voter.group.Status().Term)
	})

	t.Run("the candidate is lost", func(t *testing.T) {
		c := newCluster(t, 1, 3, false)
		defer c.closeAll()
		voter, candidate, term := vote(t, c)
		c.isolate(candidate)
		for range resultTicks {
			voter.tick()
		}
		voter.group.RequestLeadership(true)
		c.runUntilIdle(voter, c.nodes[2])
		require.Equal(t, term+1, voter.leaderTerm)
	})
}
