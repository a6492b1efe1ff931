package member

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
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

// TestSlowWriteIsReportedOnce: a slow write is logged once, even if many ticks see it.
func TestSlowWriteIsReportedOnce(t *testing.T) {
	var out strings.Builder
	m := newMember(Config{Logger: slog.New(slog.NewTextHandler(&out, nil))})
	dir, err := datadir.New(DataDirConfig{FS: engine.NewMem(), Dir: "data"})
	require.NoError(t, err)
	m.backend.dir, m.backend.logs = dir, logFiles{}
	for _, took := range []time.Duration{0, slowLogWriteThreshold - 1, slowLogWriteThreshold, slowLogWriteThreshold + 1, time.Hour, 0, slowLogWriteThreshold + 2, slowLogWriteThreshold + 3} {
		m.placer.reportSlow(took)
	}
	require.Equal(t, 2, strings.Count(out.String(), "disk is slow"), out.String())
	require.Contains(t, out.String(), "path=data/raft")
}

func TestProgressHealthChecks(t *testing.T) {
	h := newMember(Config{TickInterval: 100 * time.Millisecond, ElectionTicks: 10}).health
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
