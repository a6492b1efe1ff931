package group

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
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
	committed := l.committedLocked()
	conflicts := func(index, term uint64) bool {
		ours, _ := l.termLocked(max(index, l.truncated))
		return index <= committed && (term > ours || (term < ours && index >= l.truncated))
	}
	index := m.GetIndex()
	term := m.GetLogTerm()
	if meta := m.GetSnapshot().GetMetadata(); m.GetType() == raftpb.MsgSnap {
		index = meta.GetIndex()
		term = meta.GetTerm()
	}
	for _, e := range m.GetEntries() {
		if e.GetIndex() > committed {
			break
		}
		index = e.GetIndex()
		term = e.GetTerm()
	}
	if conflicts(index, term) {
		return fmt.Errorf("%w: entry %d of group %d is committed here, but member %x has another entry in its place",
			ErrLeaderForgot, index, l.group, m.GetFrom())
	}
	return nil
}

// Fingerprint identifies an entry by its content. A majority that has forgotten a term can use it again, and raft then
// mistakes different entries for the same. The JSON is part of the protocol between members.
type Fingerprint struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	CRC   uint32 `json:"crc"`
}

// fingerprint returns the zero value if the entry is not in the log.
func (l *Log) fingerprint(index uint64) (f Fingerprint) {
	take := func(e *raftpb.Entry) bool {
		f = Fingerprint{e.GetIndex(), e.GetTerm(), crc32.ChecksumIEEE(e.GetData())}
		return true
	}
	if from, err := l.tailEntries(index, index+1, take); err == nil && from > index {
		_, _ = l.readEntries(index, index+1, take) // The log may be truncated meanwhile.
	}
	return f
}

// LastEntry returns the fingerprint of the last entry, or the zero value.
func (l *Log) LastEntry() Fingerprint {
	last, _ := l.LastIndex()
	return l.fingerprint(last)
}

// An End says how far a replica's log is. Its JSON is part of the file format, and of the protocol between members.
type End struct {
	Last      raftlog.Position `json:"last"`
	Committed raftlog.Position `json:"committed"`
	// Term is the replica's current term.
	Term uint64 `json:"term"`
}

// Ends holds the End of each of a member's logs.
type Ends map[mvcc.GroupID]End

// End returns how far the log is.
func (l *Log) End() End {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.terms) == 0 {
		return End{}
	}
	at := func(index uint64) raftlog.Position {
		term, _ := l.termLocked(index) // The index is in the log.
		return raftlog.Position{Index: index, Term: term}
	}
	return End{Last: at(l.last), Committed: at(l.committedLocked()), Term: l.hard.GetTerm()}
}

// committedLocked returns the last index in the log that is known to be committed.
func (l *Log) committedLocked() uint64 {
	return min(max(l.hard.GetCommit(), l.raftApplied, l.truncated), l.last)
}

// Disowns reports whether this replica leads, and can prove that another replica's entry is from an earlier use of its
// term.
func (g *Group) Disowns(ctx context.Context, theirs Fingerprint) bool {
	if theirs.Term == 0 || g.Status().Leader != g.cfg.Replica {
		return false
	}
	if last, _ := g.cfg.Log.LastIndex(); theirs.Index <= last {
		ours := g.cfg.Log.fingerprint(theirs.Index)
		return ours.Term == theirs.Term && ours != theirs
	}
	// A leader has all entries of its term. But it sends them before they are in its own log.
	isMissing := make(chan bool, 1)
	g.post(func() {
		s := g.rn.BasicStatus()
		last, _ := g.cfg.Log.LastIndex()
		isMissing <- s.RaftState == raft.StateLeader && s.GetTerm() == theirs.Term && theirs.Index > max(last, g.lastAppended)
	})
	select {
	case answer := <-isMissing:
		return answer
	case <-ctx.Done():
	case <-g.stopped:
	}
	return false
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
