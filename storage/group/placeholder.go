package group

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft copies the data of a leader's proposal. To avoid copying long entries, Group.proposeToRaft proposes a short
// placeholder instead. Group.resolvePlaceholders puts the real data back when raft returns the entry in a Ready.

const (
	// worthLending is the minimum size of an entry that is proposed as a placeholder. The entry's data stays in
	// Group.lent.
	worthLending = 1 << 10
	// lentFormat is the first byte of a placeholder. No real entry begins with this byte. The rest of the placeholder
	// is an index into Group.lent, which holds the entry's real data.
	lentFormat = 0
	lentBytes  = 5
)

// proposeToRaft proposes an entry.
func (g *Group) proposeToRaft(data []byte) error {
	// NB: only a leader may use placeholders. A follower would forward the placeholder instead of the data.
	//
	// Also limit the total size of the data behind the placeholders in one Ready. Raft counts only the short
	// placeholders toward its message size limit, so it could put all of them in one message. That message would be too
	// large once the real data replaces them.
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

// isPlaceholder reports whether e holds an index into Group.lent in place of its data (see [Group.proposeToRaft]).
func isPlaceholder(e *raftpb.Entry) bool {
	d := e.GetData()
	return len(d) == lentBytes && d[0] == lentFormat
}

// resolvePlaceholders puts the real data back into the entries of rd that [Group.proposeToRaft] proposed as short
// placeholders. It must be called for every Ready.
//
// No placeholder in rd comes from another member, because incoming messages that contain one are rejected (see
// message_check.go).
func (g *Group) resolvePlaceholders(rd *raft.Ready) {
	if len(g.lent) == 0 {
		return
	}
	g.resolvePlaceholdersIn(rd.Entries)
	// Replace the placeholders in messages too. If a newer leader has overwritten an entry, rd.Entries no longer
	// contains it. But a message can still carry that entry, and other replicas may still accept it.
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgApp {
			g.resolvePlaceholdersIn(m.GetEntries()) // Usually the same entries as rd.Entries.
		}
	}
	clear(g.lent)
	g.lent, g.lentSize = g.lent[:0], 0
}

// resolvePlaceholdersIn replaces the placeholders in entries. It skips placeholders from other terms: an older version
// of this program may have left them in the log.
func (g *Group) resolvePlaceholdersIn(entries []*raftpb.Entry) {
	for _, e := range entries {
		if isPlaceholder(e) && e.GetTerm() == g.lentTerm {
			e.Data = g.lent[binary.BigEndian.Uint32(e.GetData()[1:])]
		}
	}
}
