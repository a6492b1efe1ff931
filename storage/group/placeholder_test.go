package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// TestDeposedLeaderResolvesPlaceholders deposes a leader right after it has proposed a long entry. To avoid copying
// such an entry, a leader gives raft a short placeholder, and substitutes the real data in outgoing messages. The
// substitution must continue after the leader is deposed, because some followers may accept its last messages.
func TestDeposedLeaderResolvesPlaceholders(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	require.Empty(t, c.net)
	a.onLoop(func(g *Group) {
		last, err := g.cfg.Log.LastIndex()
		require.NoError(t, err)
		term, err := g.cfg.Log.Term(last)
		require.NoError(t, err)
		fence := entry{kind: KindFence, effects: nil, epoch: 1}
		long := append(fence.encode(), make([]byte, defaultPlaceholderThreshold)...)
		require.NoError(t, g.proposeToRaft(long))
		require.Len(t, g.realData, 1)
		next := g.rn.BasicStatus().GetTerm() + 1
		g.step(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: proto.Uint64(2), To: proto.Uint64(1), Term: &next, Index: &last, LogTerm: &term,
			Entries: []*raftpb.Entry{{Index: proto.Uint64(last + 1), Term: &next}},
		})
		require.Equal(t, raft.StateFollower, g.rn.BasicStatus().RaftState)
	})
	sent := 0
	for _, p := range c.net {
		for _, e := range p.message.GetEntries() {
			require.Greater(t, len(e.GetData()), defaultPlaceholderThreshold)
			sent++
		}
	}
	require.Equal(t, 2, sent, "the entry is on its way to both others")
	c.net = nil
}

// TestBadMessages checks that Step drops messages that would make raft or this package panic.
func TestBadMessages(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	placeholder := []byte{placeholderFormat, 0, 0, 0, 7}
	position := func(index, term uint64, data []byte) *raftpb.Entry {
		return &raftpb.Entry{Index: &index, Term: &term, Data: data}
	}
	for name, m := range map[string]*raftpb.Message{
		"an entry without its data":             {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(10, 2, placeholder)}},
		"a gap":                                 {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(11, 2, nil)}},
		"a term that goes back":                 {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(10, 1, nil)}},
		"a term after that of the message":      {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(10, 9, nil)}},
		"a proposal without an entry":           {Type: raftpb.MsgProp.Enum()},
		"a proposal without its data":           {Type: raftpb.MsgProp.Enum(), Entries: []*raftpb.Entry{{Data: placeholder}}},
		"a change that cannot be read":          {Type: raftpb.MsgProp.Enum(), Entries: []*raftpb.Entry{{Type: raftpb.EntryConfChange.Enum(), Data: []byte{255}}}},
		"a question that is not for others":     {Type: raftpb.MsgReadIndex.Enum()},
		"an answer that is not for this member": {Type: raftpb.MsgReadIndexResp.Enum()},
	} {
		m.From, m.To = proto.Uint64(2), proto.Uint64(1)
		if m.GetType() == raftpb.MsgApp {
			m.Term, m.Index, m.LogTerm = proto.Uint64(3), proto.Uint64(9), proto.Uint64(2)
		}
		a.group.Step(m)
		require.False(t, a.hasInput(), name)
	}
	good := &raftpb.Message{
		Type: raftpb.MsgApp.Enum(), From: proto.Uint64(2), To: proto.Uint64(1), Term: proto.Uint64(3), Index: proto.Uint64(9),
		LogTerm: proto.Uint64(2), Entries: []*raftpb.Entry{position(10, 2, nil), position(11, 3, []byte{entryFormat})},
	}
	require.NoError(t, check(good))
}
