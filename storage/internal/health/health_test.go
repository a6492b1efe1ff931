package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/node"
)

func TestStallCounter(t *testing.T) {
	var s stallCounter
	for i, step := range []struct {
		at, goal uint64
		ticks    int64
	}{
		{5, 5, 0}, {5, 6, 1}, {5, 6, 2}, {6, 9, 0}, {6, 9, 1}, {9, 9, 0}, {9, 9, 0}, {9, 10, 1},
	} {
		s.observe(step.at, step.goal)
		require.Equal(t, step.ticks, s.ticks.Load(), "step %d", i)
	}
}

func TestProgressHealthChecks(t *testing.T) {
	h := &Monitor{env: node.New(node.Config{TickInterval: 100 * time.Millisecond, ElectionTicks: 10})}
	const long = 3 * time.Second
	require.NoError(t, h.groupProblem(1, 10, 10, long))
	require.NoError(t, h.groupProblem(1, 10, 11, long), "committed was read before applied")
	require.NoError(t, h.groupProblem(1, 10, 9, long-1))
	require.NoError(t, h.groupProblem(1, 5000, 0, 0))
	require.EqualError(t, h.groupProblem(0, 10, 10, 0), "no leader is known")
	require.EqualError(t, h.groupProblem(1, 5001, 0, 0), "this replica is 5001 entries behind: the applied index is 0, but the commit index is 5001")
	require.EqualError(t, h.groupProblem(1, 10, 9, long), "nothing was applied for 3s: the applied index is 9, but the commit index is 10")
	require.NoError(t, h.proposalProblem(0, long))
	require.NoError(t, h.proposalProblem(2, long-1))
	require.EqualError(t, h.proposalProblem(2, long), "nothing was committed for 3s, although 2 proposals are pending")
	require.NoError(t, h.closedProblem(7, 7, long))
	require.NoError(t, h.closedProblem(6, 7, long-1))
	require.EqualError(t, h.closedProblem(6, 7, long), "this member has been stuck at revision 6 for 3s; the current revision is 7")
}
