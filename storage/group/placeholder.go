package group

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft copies the data of a leader's proposal. To avoid copying large entries, Group.proposeToRaft proposes a short
// placeholder instead. Group.resolvePlaceholders puts the real data back when raft returns the entry in a Ready.

const (
	// defaultPlaceholderThreshold is the minimum entry size for using a placeholder. Smaller entries are cheap enough
	// to copy.
	defaultPlaceholderThreshold = 1 << 10
	// placeholderFormat is the first byte of every placeholder, and distinguishes it from a real entry. The other four
	// bytes are an index into Group.realData.
	placeholderFormat = 0
	placeholderBytes  = 5
)

// proposeToRaft proposes an entry.
func (g *Group) proposeToRaft(data []byte) error {
	// Only a leader can propose a placeholder. A follower would forward the placeholder without the real data.
	//
	// Raft may pack several placeholders into one message. Limit the total size of their data, so that the message does
	// not become too large once the data is put back.
	if len(data) < g.placeholderThreshold || len(g.realData) > 0 && g.realDataSize+len(data) > maxMessageBytes ||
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

// resolvePlaceholders fills in the data of the large entries in rd, which were proposed as short placeholders to avoid
// a copy. It must be called for every Ready, before the entries are logged or sent.
func (g *Group) resolvePlaceholders(rd *raft.Ready) {
	if len(g.realData) == 0 {
		return
	}
	g.resolvePlaceholdersIn(rd.Entries)
	// Check the outgoing messages as well, because after a leader change they can hold entries that rd.Entries lacks.
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgApp {
			g.resolvePlaceholdersIn(m.GetEntries())
		}
	}
	clear(g.realData)
	g.realData, g.realDataSize = g.realData[:0], 0
}

// resolvePlaceholdersIn fills in the data of the entries that were proposed as short placeholders.
func (g *Group) resolvePlaceholdersIn(entries []*raftpb.Entry) {
	for _, e := range entries {
		// Skip placeholders from earlier terms, because g.realData has no data for them. An older release may have
		// written them to the log by mistake.
		if isPlaceholder(e) && e.GetTerm() == g.realDataTerm {
			e.Data = g.realData[binary.BigEndian.Uint32(e.GetData()[1:])]
		}
	}
}
