package group

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft ignores a snapshot below its commit index, even one of another past. The leader would then send it forever.
func TestSnapshotContradictsCommittedEntry(t *testing.T) {
	c := newCluster(t, 1, 1, false)
	defer c.closeAll()
	n := c.elect(1)
	at := n.store.Applied()
	check := func(index, term uint64) error {
		return n.group.cfg.Log.checkRemembered(&raftpb.Message{
			Type: raftpb.MsgSnap.Enum(), Term: new(at.Term + 1),
			Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: &index, Term: &term}},
		})
	}
	require.NoError(t, check(at.Index, at.Term))
	require.NoError(t, check(at.Index+1, at.Term+1))
	require.ErrorIs(t, check(at.Index, at.Term+1), ErrLeaderForgot)
}

// A leader sends an entry before its own disk has it. Only the entries beyond that one belong to another use of its term.
func TestDisownsWhileAppending(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	n := c.elect(1)
	stored := n.group.cfg.Log.LastEntry()
	n.group.post(n.group.proposeFence)
	n.runOnce()
	require.Positive(t, n.group.appending)
	require.Equal(t, stored, n.group.cfg.Log.LastEntry())
	for ahead, want := range []bool{false, false, true} {
		theirs := stored
		answer := make(chan bool, 1)
		theirs.Index += uint64(ahead)
		go func() { answer <- n.group.Disowns(t.Context(), theirs) }()
		for len(answer) == 0 {
			n.runOnce()
			runtime.Gosched()
		}
		require.Equal(t, want, <-answer, "%d entries ahead", ahead)
	}
}
