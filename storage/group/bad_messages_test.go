package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// TestBadMessages checks that Step drops messages that would make raft or this package panic.
func TestBadMessages(t *testing.T) {
	c := newCluster(t, 1, 3, false)
	defer c.closeAll()
	a := c.elect(1)
	position := func(index, term uint64, data []byte) *raftpb.Entry {
		return &raftpb.Entry{Index: &index, Term: &term, Data: data}
	}
	for name, m := range map[string]*raftpb.Message{
		"a gap":                                 {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(11, 2, nil)}},
		"a term that goes back":                 {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(10, 1, nil)}},
		"a term after that of the message":      {Type: raftpb.MsgApp.Enum(), Entries: []*raftpb.Entry{position(10, 9, nil)}},
		"a proposal without an entry":           {Type: raftpb.MsgProp.Enum()},
		"a change that cannot be read":          {Type: raftpb.MsgProp.Enum(), Entries: []*raftpb.Entry{{Type: raftpb.EntryConfChange.Enum(), Data: []byte{255}}}},
		"a question that is not for others":     {Type: raftpb.MsgReadIndex.Enum()},
		"an answer that is not for this member": {Type: raftpb.MsgReadIndexResp.Enum()},
	} {
		m.From = proto.Uint64(2)
		m.To = proto.Uint64(1)
		if m.GetType() == raftpb.MsgApp {
			m.Term = proto.Uint64(3)
			m.Index = proto.Uint64(9)
			m.LogTerm = proto.Uint64(2)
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
