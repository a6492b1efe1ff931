package group

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft copies the data of a leader's proposal. To avoid that for long entries, offer proposes a
// short placeholder, and redeem replaces it with the data when raft hands the entry out.
//
// Between offer and redeem, a newer leader's entries may replace the placeholders in the log. Raft
// may still hold messages that contain them, and other replicas may accept those messages. So
// redeem also replaces the placeholders in messages.

const (
	// worthLending is the minimum size of an entry that is lent, that is, proposed as a placeholder.
	worthLending = 1 << 10
	// A placeholder is lentFormat followed by an index into Group.lent. No real entry begins with
	// that byte.
	lentFormat = 0
	lentBytes  = 5
)

// offer proposes an entry.
func (g *Group) offer(data []byte) error {
	// NB: only a leader may use placeholders, because a follower would forward them. The total size of the lent entries
	// is limited too, because raft counts only the placeholders' size, and may put all entries since the last Ready
	// into one message.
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

// isLent reports whether an entry holds a placeholder.
func isLent(e *raftpb.Entry) bool {
	d := e.GetData()
	return len(d) == lentBytes && d[0] == lentFormat
}

// redeem replaces the placeholders in the entries and messages of a Ready. REQUIRES: it is called
// for every Ready. Placeholders from other members never get here, because check rejects them.
func (g *Group) redeem(rd *raft.Ready) {
	if len(g.lent) == 0 {
		return
	}
	g.redeemAll(rd.Entries)
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgApp {
			g.redeemAll(m.GetEntries()) // Usually the same entries as rd.Entries.
		}
	}
	clear(g.lent)
	g.lent, g.lentSize = g.lent[:0], 0
}

// redeemAll replaces the placeholders in entries. It skips placeholders from other terms, which an older version of
// this program may have logged.
func (g *Group) redeemAll(entries []*raftpb.Entry) {
	for _, e := range entries {
		if isLent(e) && e.GetTerm() == g.lentTerm {
			e.Data = g.lent[binary.BigEndian.Uint32(e.GetData()[1:])]
		}
	}
}
