package group

import (
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// tailBytes limits the size of a log's cache of recent entries, which serves followers that lag slightly. Unapplied
// entries stay cached beyond it, up to Log.maxTailBytes.
const tailBytes = 4 << 20

// sizeStep is the sampling interval of Log.sizes. A sample is added whenever the log has grown by this many bytes.
const sizeStep = 1 << 20

// Logs is the disk storage for all raft logs of a member. A member runs on [raftlog.Files]. Its
// methods may be called concurrently.
type Logs interface {
	// Load calls fn for each entry of a group's log, in order. It also reports whether the log was ever written.
	Load(g mvcc.GroupID, fn func(p raftlog.Position, bytes int) error) (s raftlog.LogState, exists bool, err error)
	// Read calls fn for the entries in [lo, hi) until fn returns false.
	Read(g mvcc.GroupID, lo, hi uint64, fn func(*raftpb.Entry) bool) error
	// Write writes the changes atomically. If sync is set, they are durable when Write returns. If the disk fails,
	// Write never returns.
	Write(changes []raftlog.Change, sync bool) error
	// PinnedBytes returns the disk space that cannot be freed while the entry at index is kept.
	PinnedBytes(g mvcc.GroupID, index uint64) int64
}

// Log is one group's raft log on this member. It implements raft.Storage, and caches the newest entries. Its methods
// may be called concurrently.
type Log struct {
	logs  Logs
	group mvcc.GroupID
	// written is the index of the last entry passed to Logs.Write, durable or not. Once the group is open, only the log
	// writer uses this field.
	written uint64
	// appended is the total size of the entries passed to Logs.Write, in bytes.
	appended atomic.Int64
	// truncations counts the truncations of the log.
	truncations atomic.Int64
	// truncateMu is held by Truncate and beginRestart. Acquire it before mu.
	truncateMu sync.Mutex

	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// hard is the last written hard state.
	hard *raftpb.HardState
	conf *raftpb.ConfState
	// The stored entries have the indexes in (truncated, last].
	truncated, last uint64
	// terms holds the terms of the entries in [truncated, last], as runs of equal terms.
	terms []termRun
	// tail caches the newest entries, up to and including the log's last entry.
	tail     []*raftpb.Entry
	tailSize int
	// maxTailBytes is the size from which unapplied entries are evicted too.
	maxTailBytes int
	// alone is set if the group has no other replica. The log then does not keep applied entries in its cache.
	alone bool
	// bytes is the running total of the sizes of the appended entries. Truncation does not reduce it.
	bytes int64
	// sizes holds samples of Log.bytes, each taken at a log index, oldest first. The samples are used to estimate how
	// many bytes follow a given index.
	//
	// Invariant: sizes[0] has an index before the log's first entry.
	sizes []sizeMark
	// applied is the index of the last applied entry. Entries up to it may be evicted from the cache (Log.tail).
	applied uint64
	// raftApplied is the applied index as raft knows it. Truncate keeps the entries after it, because raft may still
	// request them.
	raftApplied uint64
	// hasRaftApplied is set once setRaftApplied has been called.
	hasRaftApplied bool
	// bootstrapped is set if the log has ever been written to disk (see [Log.Bootstrapped]).
	bootstrapped bool
	// restarting is set while the log is being reset to begin after a snapshot. It disables truncation.
	restarting bool
	// source, if set, returns the metadata of the snapshot that this replica could send right now.
	source func() (index, term uint64, conf *raftpb.ConfState)

	// onReadError is an optional hook that is called when an entry cannot be read from disk. It returns the error to
	// pass to raft. It must be set before raft reads the log.
	onReadError func(index uint64, err error) error
}

// termRun is a run of entries with the same term, starting at index.
type termRun struct{ index, term uint64 }

// sizeMark records the total bytes appended to a log up to an index.
type sizeMark struct {
	index uint64
	bytes int64
}

// OpenLog opens the log of a group. If nothing was ever written, it returns an empty log.
func OpenLog(logs Logs, group mvcc.GroupID) (*Log, error) {
	l := &Log{logs: logs, group: group, hard: &raftpb.HardState{}, conf: &raftpb.ConfState{}, maxTailBytes: maxInflightBytes + tailBytes}
	var entries []raftlog.Position
	var sizes []int
	stored, bootstrapped, err := logs.Load(group, func(p raftlog.Position, bytes int) error {
		entries = append(entries, p)
		sizes = append(sizes, bytes)
		return nil
	})
	if err != nil || !bootstrapped {
		return l, err
	}
	l.bootstrapped = true
	l.truncated = stored.Truncated.Index
	l.last = stored.Truncated.Index
	l.terms = []termRun{{l.truncated, stored.Truncated.Term}}
	l.sizes = []sizeMark{{index: l.truncated}}
	if err := proto.Unmarshal(stored.HardState, l.hard); err != nil {
		return nil, fmt.Errorf("group: cannot decode the stored raft HardState: %w", err)
	}
	for i, e := range entries {
		if e.Index != l.last+1 {
			return nil, fmt.Errorf("group: the log is damaged: entry %d follows entry %d", e.Index, l.last)
		}
		if before := l.terms[len(l.terms)-1].term; e.Term < before {
			return nil, fmt.Errorf("group: the log is damaged: entry %d has term %d, but the previous entry has term %d",
				e.Index, e.Term, before)
		}
		l.last = e.Index
		l.recordAppended(e.Term, sizes[i])
	}
	l.written = l.last
	// Raft expects the current term to be at least the term at which the log begins. A newly created log has no stored
	// hard state, so raise the term here.
	if term := stored.Truncated.Term; l.hard.GetTerm() < term {
		l.hard.Term = &term
		l.hard.Vote = nil
	}
	return l, nil
}

// checkAppliedLocked returns an error if the applied index is before the log's truncation point or after its last
// entry.
func (l *Log) checkAppliedLocked(applied uint64) error {
	if applied < l.truncated || applied > l.last {
		return fmt.Errorf("group: the data directory is damaged: "+
			"applied index %d is outside the raft log's range [%d, %d]",
			applied, l.truncated, l.last)
	}
	return nil
}

// start sets the applied index and the configuration. It must be called before raft reads the log.
func (l *Log) start(applied uint64, conf *raftpb.ConfState) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkAppliedLocked(applied); err != nil {
		return err
	}
	l.applied = applied
	l.conf = conf
	committed, err := l.knownCommitted(max(l.hard.GetCommit(), applied))
	if err != nil {
		return err
	}
	l.hard.Commit = &committed
	return nil
}

// knownCommitted returns the given commit index, raised if necessary to include every configuration change that is
// known to be committed. Older releases could store a commit index that was too low. With such an index, raft could
// hold an election with an outdated list of voters.
//
// REQUIRES: the entry at index is committed.
func (l *Log) knownCommitted(index uint64) (uint64, error) {
	// Find the second-to-last configuration change in the log. It must be committed, because a leader proposes a new
	// change only after it has applied the previous one.
	last := uint64(0)
	_, err := l.readEntries(index+1, l.last+1, func(e *raftpb.Entry) (done bool) {
		if e.GetType() != raftpb.EntryNormal {
			index, last = max(index, last), e.GetIndex()
		}
		return false
	})
	return index, err
}

// change returns the raftlog.Change that stores the raft message m. ok is false if there is nothing to write. Once the
// group is open, only the log writer calls this method.
func (l *Log) change(m *raftpb.Message) (c raftlog.Change, ok bool) {
	c.Group = l.group
	c.PrevLastIndex = l.written
	c.Entries = m.GetEntries()
	if m.Term != nil {
		c.HardState = encodeHardState(hardStateOf(m))
	}
	// NB: a message may carry both a snapshot and entries that follow it.
	if meta := m.GetSnapshot().GetMetadata(); meta.GetIndex() > 0 {
		l.beginRestart()
		c.Restart = &raftlog.Position{Index: meta.GetIndex(), Term: meta.GetTerm()}
		l.written = meta.GetIndex()
	}
	if n := len(c.Entries); n > 0 {
		l.written = c.Entries[n-1].GetIndex()
		bytes := 0
		for _, e := range c.Entries {
			bytes += len(e.GetData())
		}
		l.appended.Add(int64(bytes))
	}
	return c, c.HardState != nil || c.Restart != nil || len(c.Entries) > 0
}

// hardStateOf returns the hard state that the message m carries.
func hardStateOf(m *raftpb.Message) *raftpb.HardState {
	return &raftpb.HardState{Term: m.Term, Vote: m.Vote, Commit: m.Commit}
}

func encodeHardState(hs *raftpb.HardState) []byte {
	row, err := proto.Marshal(hs)
	if err != nil {
		panic(err) // Marshaling three integers cannot fail.
	}
	return row
}

// stable updates the in-memory log after the contents of m have become durable.
func (l *Log) stable(m *raftpb.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if m.Term != nil {
		l.hard = hardStateOf(m)
	}
	if meta := m.GetSnapshot().GetMetadata(); meta.GetIndex() > 0 {
		l.restartLocked(meta.GetIndex(), meta.GetTerm())
	}
	for _, e := range m.GetEntries() {
		l.put(e)
	}
	maxBytes := tailBytes
	if l.alone {
		maxBytes = 0
	}
	for l.tailSize > l.maxTailBytes || (l.tailSize > maxBytes && l.tail[0].GetIndex() <= l.applied) {
		l.tailSize -= len(l.tail[0].GetData())
		l.tail[0] = nil
		l.tail = l.tail[1:]
	}
}

func (l *Log) put(e *raftpb.Entry) {
	if e.GetIndex() <= l.last {
		l.cut(e.GetIndex())
	}
	l.last = e.GetIndex()
	l.recordAppended(e.GetTerm(), len(e.GetData()))
	l.tail = append(l.tail, e)
	l.tailSize += len(e.GetData())
}

// cut drops the entries at and after index, because a new leader has replaced them.
func (l *Log) cut(index uint64) {
	for n := len(l.tail); n > 0 && l.tail[n-1].GetIndex() >= index; n-- {
		l.tailSize -= len(l.tail[n-1].GetData())
		l.tail = l.tail[:n-1]
	}
	for n := len(l.terms); n > 1 && l.terms[n-1].index >= index; n-- {
		l.terms = l.terms[:n-1]
	}
	for n := len(l.sizes); n > 1 && l.sizes[n-1].index >= index; n-- {
		l.sizes = l.sizes[:n-1]
	}
	l.last = index - 1
}

// recordAppended records the term and size of a newly appended entry in l.terms, l.bytes and l.sizes.
func (l *Log) recordAppended(term uint64, bytes int) {
	if l.terms[len(l.terms)-1].term != term {
		l.terms = append(l.terms, termRun{l.last, term})
	}
	l.bytes += int64(bytes)
	if l.bytes-l.sizes[len(l.sizes)-1].bytes >= sizeStep {
		l.sizes = append(l.sizes, sizeMark{l.last, l.bytes})
	}
}

// BytesBehind returns the approximate size of the entries after index.
func (l *Log) BytesBehind(index uint64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.sizes[0].bytes
	for _, s := range l.sizes {
		if s.index > index {
			break
		}
		before = s.bytes
	}
	return l.bytes - before
}

// PinnedBytes returns the disk space that cannot be freed while the entry at index is kept.
func (l *Log) PinnedBytes(index uint64) int64 { return l.logs.PinnedBytes(l.group, index) }

// setApplied records the last index applied to the state.
func (l *Log) setApplied(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.applied = index
}

// limitTail bounds the cache. A follower whose state is stalled goes on appending, and raft reads its entries again later.
func (l *Log) limitTail(bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.maxTailBytes = bytes
}

// setAlone records whether the group has only one replica.
func (l *Log) setAlone(alone bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.alone = alone
}

// setRaftApplied records raft's applied index.
func (l *Log) setRaftApplied(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hasRaftApplied = true
	l.raftApplied = max(l.raftApplied, index)
}

// Truncate drops the entries up to and including index, except those that raft still needs. It does nothing if index is
// past the end of the log.
//
// REQUIRES: the entries are applied, and the state is durable.
func (l *Log) Truncate(index uint64) error {
	l.truncateMu.Lock()
	defer l.truncateMu.Unlock()
	l.mu.Lock()
	from := l.truncated
	if l.hasRaftApplied && index <= l.last {
		// Raft's applied index lags behind the state's. Keep the entries that raft considers unapplied, because it may
		// ask for them.
		index = min(index, l.raftApplied)
	}
	// Do nothing if the entries are already gone, or if a snapshot is about to replace the whole log. A snapshot
	// replaces the state before it replaces the log. In between, both the state's applied index and the requested index
	// can exceed l.last.
	done := index <= from || index > l.last || l.restarting
	term, err := l.termLocked(index)
	l.mu.Unlock()
	if done {
		return nil
	}
	if err != nil {
		return fmt.Errorf("group: cannot truncate the raft log to index %d: %w", index, err)
	}
	// Update memory first, so that raft does not request entries that are being dropped.
	l.mu.Lock()
	l.truncated = index
	for len(l.tail) > 0 && l.tail[0].GetIndex() <= index {
		l.tailSize -= len(l.tail[0].GetData())
		l.tail[0] = nil
		l.tail = l.tail[1:]
	}
	for len(l.terms) > 1 && l.terms[1].index <= index {
		l.terms = l.terms[1:]
	}
	l.terms[0].index = index
	for len(l.sizes) > 1 && l.sizes[1].index <= index {
		l.sizes = l.sizes[1:]
	}
	l.truncations.Add(1)
	l.mu.Unlock()
	// The truncation needs no sync. If a crash loses it, the next truncation drops the same entries.
	change := raftlog.Change{Group: l.group, Truncate: &raftlog.Position{Index: index, Term: term}}
	if err := l.logs.Write([]raftlog.Change{change}, false); err != nil {
		return fmt.Errorf("group: cannot truncate the raft log: %w", err)
	}
	return nil
}

// InitialState implements raft.Storage.
func (l *Log) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hard, l.conf, nil
}

// Entries implements raft.Storage. It does not hold mu while it reads old entries from disk, so writers are not
// blocked.
func (l *Log) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	var out []*raftpb.Entry
	var size uint64
	full := func(e *raftpb.Entry) bool {
		size += uint64(len(e.GetData())) + 24
		if len(out) > 0 && size > maxSize {
			return true
		}
		out = append(out, e)
		return false
	}
	from, err := l.tailEntries(lo, hi, full)
	if err != nil || from == lo {
		return out, err
	}
	done, err := l.readEntries(lo, from, full)
	if err != nil {
		if first, _ := l.FirstIndex(); lo < first {
			return nil, raft.ErrCompacted // the log was truncated during the read
		}
		if l.onReadError != nil {
			err = l.onReadError(lo, err)
		}
		return nil, err
	}
	if !done {
		// Add the remaining entries from the cache. If they have been evicted meanwhile, return fewer entries. Raft
		// will ask for the rest again.
		_, _ = l.tailEntries(from, hi, full)
	}
	return out, nil
}

// tailEntries reads the entries in [lo, hi) from the in-memory cache.
//
// If entry lo is cached, tailEntries passes the entries to shouldStop until a call returns true, and returns lo.
//
// Otherwise it reads nothing, and returns the first cached index in the range, or hi if there is none. The caller must
// read the entries below that index from disk, and call again for the rest.
func (l *Log) tailEntries(lo, hi uint64, shouldStop func(*raftpb.Entry) bool) (from uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lo <= l.truncated {
		return 0, raft.ErrCompacted
	}
	if hi > l.last+1 {
		return 0, raft.ErrUnavailable
	}
	from = hi
	if len(l.tail) > 0 {
		from = min(hi, max(lo, l.tail[0].GetIndex()))
	}
	if from > lo {
		return from, nil
	}
	for ; lo < hi && !shouldStop(l.tail[lo-l.tail[0].GetIndex()]); lo++ {
	}
	return from, nil
}

// readEntries reads the entries in [lo, hi) from disk, and passes them to shouldStop until a call returns true.
func (l *Log) readEntries(lo, hi uint64, shouldStop func(*raftpb.Entry) bool) (stopped bool, err error) {
	if lo >= hi {
		return false, nil
	}
	err = l.logs.Read(l.group, lo, hi, func(e *raftpb.Entry) bool {
		stopped = shouldStop(e)
		return !stopped
	})
	if err != nil {
		err = fmt.Errorf("group: cannot read the raft log: %w", err)
	}
	return stopped, err
}

// Term implements raft.Storage.
func (l *Log) Term(i uint64) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.termLocked(i)
}

func (l *Log) termLocked(i uint64) (uint64, error) {
	if i < l.truncated {
		return 0, raft.ErrCompacted
	}
	if i > l.last {
		return 0, raft.ErrUnavailable
	}
	for n := len(l.terms) - 1; n > 0; n-- {
		if l.terms[n].index <= i {
			return l.terms[n].term, nil
		}
	}
	return l.terms[0].term, nil
}

// LastIndex implements raft.Storage.
func (l *Log) LastIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last, nil
}

// FirstIndex implements raft.Storage.
func (l *Log) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.truncated + 1, nil
}

// changesVote reports whether m changes the term or the vote of the log's hard state.
func (l *Log) changesVote(m *raftpb.Message) bool {
	if m.Term == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return m.GetTerm() != l.hard.GetTerm() || m.GetVote() != l.hard.GetVote()
}
