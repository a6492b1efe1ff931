package group

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Raft assumes that no replica forgets what it has synced. These errors go to Config.Fatal if a message proves the
// opposite. Raft itself would panic, or reject the leader's entries forever.
var (
	// ErrForgot means that this replica lacks entries that it has acknowledged.
	ErrForgot = errors.New("this member has forgotten log entries")
	// ErrLeaderForgot means that the leader lacks entries that this replica knows to be committed.
	ErrLeaderForgot = errors.New("the other members have lost committed writes that this member has")
)

// checkRemembered returns ErrForgot or ErrLeaderForgot if a leader's message contradicts the log.
func (l *Log) checkRemembered(m *raftpb.Message) error {
	if m.GetType() != raftpb.MsgHeartbeat && m.GetType() != raftpb.MsgApp && m.GetType() != raftpb.MsgSnap {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if m.GetType() == raftpb.MsgHeartbeat {
		// A heartbeat commits only what its receiver has acknowledged.
		if m.GetCommit() > l.last {
			return fmt.Errorf("%w: it has acknowledged entry %d of group %d, but its log ends at entry %d",
				ErrForgot, m.GetCommit(), l.group, l.last)
		}
		return nil
	}
	// The leader of an earlier term need not have the entries that were committed since.
	if m.GetTerm() < l.hard.GetTerm() {
		return nil
	}
	committed := min(max(l.hard.GetCommit(), l.raftApplied, l.truncated), l.last)
	conflicts := func(index, term uint64) bool {
		ours, _ := l.termLocked(max(index, l.truncated))
		return index <= committed && (term > ours || term < ours && index >= l.truncated)
	}
	index, term := m.GetIndex(), m.GetLogTerm()
	if meta := m.GetSnapshot().GetMetadata(); m.GetType() == raftpb.MsgSnap {
		index, term = meta.GetIndex(), meta.GetTerm()
	}
	for _, e := range m.GetEntries() {
		if e.GetIndex() > committed {
			break
		}
		index, term = e.GetIndex(), e.GetTerm()
	}
	if conflicts(index, term) {
		return fmt.Errorf("%w: entry %d of group %d is committed here, but member %x has another entry in its place",
			ErrLeaderForgot, index, l.group, m.GetFrom())
	}
	return nil
}

// CheckState returns an error if a replica cannot start from this log and state, because one has lost data. It changes
// nothing.
func (l *Log) CheckState(store *mvcc.Store) error {
	restored, term, err := store.Restored()
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch applied := store.Applied(); {
	case !l.bootstrapped:
		if applied.Index > 0 && (applied.Index != 1 || applied.EntryNumber > 0) {
			return fmt.Errorf("entries up to %d have been applied, but the raft log was never written", applied.Index)
		}
	case applied.Index < l.truncated:
		return fmt.Errorf("entries up to %d have been applied, but the raft log only begins at entry %d", applied.Index, l.truncated+1)
	case applied.Index > l.last && (applied.Index != restored || applied.Term != term):
		return fmt.Errorf("entries up to %d have been applied, but the raft log ends at entry %d", applied.Index, l.last)
	case l.hard.GetCommit() > max(l.last, applied.Index):
		return fmt.Errorf("entry %d is committed, but the log ends at entry %d", l.hard.GetCommit(), l.last)
	}
	return nil
}
