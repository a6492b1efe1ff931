package group

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft copies the data of a leader's proposal. To avoid copying large entries, Group.proposeToRaft proposes a short
// placeholder instead. Group.resolvePlaceholders puts the real data back when raft returns the entry in a Ready.

const (
	// worthPlaceholder is the smallest entry size at which a placeholder is cheaper than letting raft copy the entry.
	worthPlaceholder = 1 << 10
	// placeholderFormat is a placeholder's first byte, followed by an index into Group.realData. No real entry starts
	// with it.
	placeholderFormat = 0
	placeholderBytes  = 5
)

// proposeToRaft proposes an entry.
func (g *Group) proposeToRaft(data []byte) error {
	// Only a leader uses placeholders, because a follower would forward them without the data. Raft could put all
	// pending placeholders in one message, so their real data must fit in maxMessageBytes.
	if len(data) < g.placeholderFrom || len(g.realData) > 0 && g.realDataSize+len(data) > maxMessageBytes ||
		g.rn.BasicStatus().RaftState != raft.StateLeader {
		return g.rn.Propose(data)
	}
	err := g.rn.Propose(binary.BigEndian.AppendUint32([]byte{placeholderFormat}, uint32(len(g.realData))))
	if err == nil {
		g.realData = append(g.realData, data)
		g.realDataSize += len(data)
		g.realDataTerm = g.rn.BasicStatus().GetTerm()
	}
	return err
}

// isPlaceholder reports whether e is a placeholder.
func isPlaceholder(e *raftpb.Entry) bool {
	d := e.GetData()
	return len(d) == placeholderBytes && d[0] == placeholderFormat
}

// resolvePlaceholders puts the real data back into the placeholders, before they are logged or sent. It must be called
// for every Ready. All placeholders are our own, because Step rejects those of other members.
func (g *Group) resolvePlaceholders(rd *raft.Ready) {
	if len(g.realData) == 0 {
		return
	}
	g.resolvePlaceholdersIn(rd.Entries)
	// An entry that a new leader has just overwritten is gone from rd.Entries, but may still be in a message.
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgApp {
			g.resolvePlaceholdersIn(m.GetEntries())
		}
	}
	clear(g.realData)
	g.realData, g.realDataSize = g.realData[:0], 0
}

// resolvePlaceholdersIn puts the real data back into the placeholders that were proposed since the last Ready.
func (g *Group) resolvePlaceholdersIn(entries []*raftpb.Entry) {
	for _, e := range entries {
		// Skip placeholders of earlier terms, which an older release may have left in the log. Their data is not in
		// g.realData.
		if isPlaceholder(e) && e.GetTerm() == g.realDataTerm {
			e.Data = g.realData[binary.BigEndian.Uint32(e.GetData()[1:])]
		}
	}
}
