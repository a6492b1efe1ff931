package replication

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestDelayableRaftMessages checks which raft messages may be delayed. A message may be delayed if it is not urgent, or
// if it carries no new information.
func TestDelayableRaftMessages(t *testing.T) {
	message := func(typ raftpb.MessageType, change func(*raftpb.Message)) *raftpb.Message {
		m := &raftpb.Message{Type: typ.Enum()}
		if change != nil {
			change(m)
		}
		return m
	}
	answer := func(index uint64, reject bool) *raftpb.Message {
		return message(raftpb.MsgAppResp, func(m *raftpb.Message) {
			m.Index = &index
			m.Reject = &reject
		})
	}
	commit := message(raftpb.MsgApp, func(m *raftpb.Message) { m.Commit = new(uint64(1)) })
	require.Equal(t, []bool{true, false, false, false, false}, canWait(true,
		commit,
		// This commit index has been applied, so no promise would follow.
		message(raftpb.MsgApp, nil),
		message(raftpb.MsgApp, func(m *raftpb.Message) { m.Entries = []*raftpb.Entry{{}} }),
		message(raftpb.MsgHeartbeat, nil),
		message(raftpb.MsgVote, nil),
	))
	require.Equal(t, []bool{false, true, false, true, false}, canWait(true,
		answer(7, false), answer(7, false), answer(8, false), answer(8, false), answer(8, true),
	))
	nextTerm := answer(7, false)
	nextTerm.Term = new(uint64(2))
	require.Equal(t, []bool{false, false}, canWait(true, answer(7, false), nextTerm))
	// The receiver may be the sequencer, which needs the commit index to answer writes.
	require.Equal(t, []bool{false}, canWait(false, commit))
}

// canWait reports, for each of the given raft messages, whether it may be delayed.
func canWait(atSequencer bool, ms ...*raftpb.Message) (can []bool) {
	rt := &Transport{seq: new(link.Sequencer), lastAcks: make([]ack, 1)}
	r := &replica.Replica{Group: new(group.Group), GroupID: mvcc.CoreGroup}
	rt.seq.SetLocal(atSequencer)
	for _, msg := range ms {
		can = append(can, rt.canWait(r, msg))
	}
	return can
}
