package group

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft copies the data of a leader's proposal. To avoid copying large entries, Group.proposeToRaft proposes a short
// placeholder instead. Group.resolvePlaceholders puts the real data back when raft returns the entry in a Ready.

const (
	// worthLending is the minimum size of an entry for which Group.proposeToRaft uses a placeholder. Raft then copies
	// only the short placeholder, and not the entry's data.
	worthLending = 1 << 10
	// lentFormat is the first byte of a placeholder. No real entry begins with this byte. The rest of the placeholder
	// is an index into Group.lent, which holds the entry's real data.
	lentFormat = 0
	lentBytes  = 5
)

// proposeToRaft proposes an entry.
func (g *Group) proposeToRaft(data []byte) error {
	// Propose the real data instead of a placeholder in these cases:
	//   - The entry is small.
	//   - The data in g.lent would exceed maxMessageBytes. Raft sees only the short placeholders, and could put them
	//     all in one message. That message would be too large once the real data replaces them.
	//   - This replica is not the leader. It would forward the placeholder to the leader, without the data.
	if len(data) < g.lendFrom || len(g.lent) > 0 && g.lentSize+len(data) > maxMessageBytes ||
		g.rn.BasicStatus().RaftState != raft.StateLeader {
		return g.rn.Propose(data)
	}
	err := g.rn.Propose(binary.BigEndian.AppendUint32([]byte{lentFormat}, uint32(len(g.lent))))
	if err == nil {
		g.lent = append(g.lent, data)
		g.lentSize += len(data)
		g.lentTerm = g.rn.BasicStatus().GetTerm()
	}
	return err
}

// isPlaceholder reports whether e is a placeholder: an entry that holds only a reference to its real data, which is in
// Group.lent. See [Group.proposeToRaft].
func isPlaceholder(e *raftpb.Entry) bool {
	d := e.GetData()
	return len(d) == lentBytes && d[0] == lentFormat
}

// resolvePlaceholders replaces each placeholder in rd with the entry's real data (see [Group.proposeToRaft]). It must
// be called for every Ready.
//
// All placeholders in rd come from this member, because incoming messages with a placeholder are rejected (see
// message_check.go).
func (g *Group) resolvePlaceholders(rd *raft.Ready) {
	if len(g.lent) == 0 {
		return
	}
	g.resolvePlaceholdersIn(rd.Entries)
	// Resolve the placeholders in outgoing messages too. A message can hold an entry that is missing from rd.Entries: a
	// newer leader may have overwritten the entry after raft created the message. The message's receiver may still
	// accept the entry, and then needs its real data.
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgApp {
			g.resolvePlaceholdersIn(m.GetEntries()) // Usually the same entries as rd.Entries.
		}
	}
	clear(g.lent)
	g.lent, g.lentSize = g.lent[:0], 0
}

// resolvePlaceholdersIn replaces each placeholder in entries with the entry's real data (see [Group.proposeToRaft]).
//
// g.lent has the real data only for the term g.lentTerm, so placeholders from other terms are skipped. An older release
// may have left such placeholders in the log.
func (g *Group) resolvePlaceholdersIn(entries []*raftpb.Entry) {
	for _, e := range entries {
		if isPlaceholder(e) && e.GetTerm() == g.lentTerm {
			e.Data = g.lent[binary.BigEndian.Uint32(e.GetData()[1:])]
		}
	}
}
