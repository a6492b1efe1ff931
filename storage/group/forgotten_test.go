package group

import (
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
