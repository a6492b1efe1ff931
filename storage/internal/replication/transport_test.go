package replication

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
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
		return message(raftpb.MsgAppResp, func(m *raftpb.Message) { m.Index, m.Reject = &index, &reject })
	}
	require.Equal(t, []bool{true, false, true, false, false}, canWait(true,
		message(raftpb.MsgHeartbeat, nil),
		message(raftpb.MsgHeartbeat, func(m *raftpb.Message) { m.Context = []byte("confirm") }),
		message(raftpb.MsgApp, nil),
		message(raftpb.MsgApp, func(m *raftpb.Message) { m.Entries = []*raftpb.Entry{{}} }),
		message(raftpb.MsgVote, nil),
	))
	require.Equal(t, []bool{false, true, false, true, false}, canWait(true,
		answer(7, false), answer(7, false), answer(8, false), answer(8, false), answer(8, true),
	))
	require.Equal(t, []bool{true, false}, canWait(false,
		message(raftpb.MsgHeartbeat, nil),
		// An empty append is urgent here, because it carries the commit index. The receiver may be the sequencer, which
		// needs that index to answer writes.
		message(raftpb.MsgApp, nil),
	))
}

// canWait reports, for each of the given raft messages, whether it may be delayed.
func canWait(atSequencer bool, ms ...*raftpb.Message) (can []bool) {
	rt, r := &Transport{Seq: &link.Sequencer{}}, &replica.Replica{}
	rt.Seq.IsLocal.Store(atSequencer)
	for _, msg := range ms {
		can = append(can, rt.canWait(r, msg))
	}
	return can
}
