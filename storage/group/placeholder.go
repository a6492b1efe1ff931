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
	// placeholderFormat is the first byte of a placeholder, the short stand-in that raft gets for a large entry. No
	// real entry begins with this byte. The placeholder's other bytes are an index into Group.realData.
	placeholderFormat = 0
	placeholderBytes  = 5
)

// proposeToRaft proposes an entry.
func (g *Group) proposeToRaft(data []byte) error {
	// Give raft the real data, not a placeholder, in these cases:
	//   - The entry is small.
	//   - The real data of the pending placeholders would exceed maxMessageBytes. Placeholders are short, so raft could
	//     put them all in one message.
	//   - This replica is a follower or a candidate. A follower would forward the placeholder to the leader, without
	//     the data.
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

// isPlaceholder reports whether e is a placeholder: an entry that holds only a reference to its real data, which is in
// Group.realData. See [Group.proposeToRaft].
func isPlaceholder(e *raftpb.Entry) bool {
	d := e.GetData()
	return len(d) == placeholderBytes && d[0] == placeholderFormat
}

// resolvePlaceholders puts the real data back into the entries that were proposed as placeholders, before they are
// logged or sent. It must be called for every Ready.
//
// It never sees another member's placeholder, because message_check.go rejects those.
func (g *Group) resolvePlaceholders(rd *raft.Ready) {
	if len(g.realData) == 0 {
		return
	}
	g.resolvePlaceholdersIn(rd.Entries)
	// Outgoing messages usually share their entries with rd.Entries. But if a new leader has just overwritten an entry,
	// only the message still has it. The receiver may accept that entry, so resolve the placeholders in the messages
	// too.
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
