package group

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Step passes a raft message from another member to the group. It drops messages of local types, MsgSnap messages, and
// messages that would make raft panic.
func (g *Group) Step(m *raftpb.Message) {
	if raft.IsLocalMsg(m.GetType()) || m.GetType() == raftpb.MsgSnap {
		return
	}
	if err := check(m); err != nil {
		g.cfg.Logger.Warn("dropped an invalid raft message", "type", m.GetType().String(), "from", m.GetFrom(), "error", err)
		return
	}
	if err := g.cfg.Log.checkRemembered(m); err != nil {
		g.cfg.Fatal(err)
		return
	}
	g.deliver(m)
}

var (
	errEmptyProposal = errors.New("the proposal is empty")
	errLocalMessage  = errors.New("unexpected ReadIndex message from another member")
)

// check returns an error if a message is not safe to pass to raft.
func check(m *raftpb.Message) error {
	switch m.GetType() { //nolint:exhaustive // Raft validates the other types.
	case raftpb.MsgApp:
		return checkAppend(m)
	case raftpb.MsgProp:
		return checkProposal(m.GetEntries())
	case raftpb.MsgReadIndex, raftpb.MsgReadIndexResp:
		// Members never exchange these messages, because only the leader calls ReadIndex.
		return errLocalMessage
	}
	return nil
}

// checkAppend returns an error unless the entries have consecutive indexes and valid terms.
func checkAppend(m *raftpb.Message) error {
	index := m.GetIndex()
	term := m.GetLogTerm()
	for _, e := range m.GetEntries() {
		index++
		if e.GetIndex() != index || e.GetTerm() < term || e.GetTerm() > m.GetTerm() {
			return fmt.Errorf("an entry is out of sequence: got index %d and term %d, "+
				"want index %d and a term between %d and %d",
				e.GetIndex(), e.GetTerm(), index, term, m.GetTerm())
		}
		term = e.GetTerm()
	}
	return nil
}

func checkProposal(entries []*raftpb.Entry) error {
	if len(entries) == 0 {
		return errEmptyProposal
	}
	for _, e := range entries {
		if e.GetType() != raftpb.EntryNormal {
			if _, _, _, err := decodeConf(e); err != nil {
				return err
			}
		}
	}
	return nil
}
