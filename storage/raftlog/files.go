package raftlog

import (
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// DefaultSegmentBytes is the size at which a log file is full.
const DefaultSegmentBytes = 16 << 20

// Position is an entry's place in a group's log.
type Position struct{ Index, Term uint64 }

// Change is a write to the log of one group. Its fields take effect in order.
type Change struct {
	Group mvcc.GroupID
	// Restart, if not nil, drops all entries. The log then begins after this position.
	Restart *Position
	// Truncate, if not nil, drops the entries up to this position.
	Truncate *Position
	// Entries holds the entries to append. They replace all existing entries at or after Entries[0].Index.
	Entries []*raftpb.Entry
	// HardState is raft's hard state as protobuf, or nil if it is unchanged.
	HardState []byte
	// Before holds the log's previous last index.
	Before uint64
}

// Stored holds the metadata of a group's raft log.
type Stored struct {
	// Begins holds the raft index and term just before the log's first entry.
	Begins    Position
	HardState []byte
}

// Config configures Files.
type Config struct {
	// Dir is the directory of the log files. It must exist.
	Dir string
	FS  engine.FS
	// SegmentBytes defaults to DefaultSegmentBytes.
	SegmentBytes int64
	// ReadOnly opens the files only for reading.
	ReadOnly bool
	// Fatal is called when a write or sync fails. It must not block. It is required unless ReadOnly is set.
	Fatal func(error)
}

// Files stores the logs of all groups of a member.
type Files struct {
	cfg Config
	// bytesWritten counts all bytes written. size is the current total size of the log files.
	bytesWritten, size atomic.Int64

	// writeMu serializes writers, and guards the fields between here and mu. Acquire writeMu before mu.
	writeMu sync.Mutex
	// w writes to the newest log file. w.file is nil if there is no log file.
	w recordWriter
	// unsynced is set if the last write to the log file was not synced.
	unsynced bool
	failed   bool
	// places holds the file position of each raft entry in the record that is being written. The slice is reused.
	places []place

	// mu guards the fields below. Writers also hold writeMu, so either lock suffices for reading.
	//
	// Do not take another lock or access a file under mu: raft's heartbeats must go on even if the disk hangs.
	mu sync.Mutex
	// segments holds the log files, sorted by number, the newest last.
	segments []*segment
	// groups is sorted by ID.
	groups []*groupLog
}

// groupLog is the log of one group.
type groupLog struct {
	Stored
	id mvcc.GroupID
	// truncatedOnDisk is the raft index up to which the log is durably truncated.
	truncatedOnDisk uint64
	// oldestNeeded is the number of the oldest log file that is needed to load this log from disk.
	oldestNeeded uint64
	// entries holds the location of each entry on disk, in index order. A later entry is never in an older segment.
	// During loading, the list can contain placeholders, whose segment number is 0.
	entries []place
}

// place is the location of an entry.
type place struct {
	term    uint64
	offset  int64
	segment uint64
	length  uint32
}

func (l *groupLog) last() uint64 { return l.Begins.Index + uint64(len(l.entries)) }

func (l *groupLog) lastTerm() uint64 {
	if n := len(l.entries); n > 0 {
		return l.entries[n-1].term
	}
	return l.Begins.Term
}

// has reports whether the log has the entry.
func (l *groupLog) has(index uint64) bool { return index > l.Begins.Index && index <= l.last() }

func (l *groupLog) at(index uint64) place { return l.entries[index-l.Begins.Index-1] }

func (l *groupLog) restart(p Position) { l.Begins, l.entries = p, nil }

// truncate drops the entries up to p.
func (l *groupLog) truncate(p Position) {
	if p.Index > l.Begins.Index {
		l.entries = l.entries[min(p.Index-l.Begins.Index, uint64(len(l.entries))):]
		l.Begins = p
	}
}

// markWritten records that the log on disk matches the log in memory.
func (l *groupLog) markWritten() {
	l.truncatedOnDisk, l.oldestNeeded = l.Begins.Index, math.MaxUint64
	if len(l.entries) > 0 {
		l.oldestNeeded = l.entries[0].segment
	}
}

// put adds an entry, and drops any old entries at or after its index.
func (l *groupLog) put(index uint64, p place) error {
	if index <= l.Begins.Index || index > l.last()+1 {
		return fmt.Errorf("cannot append entry %d of group %d: the log has entries %d to %d", index, l.id, l.Begins.Index+1, l.last())
	}
	l.entries = append(l.entries[:index-l.Begins.Index-1], p)
	return nil
}

// Open reads all log files. It returns an error if entries are missing or damaged.
func Open(cfg Config) (*Files, error) {
	if cfg.SegmentBytes == 0 {
		cfg.SegmentBytes = DefaultSegmentBytes
	}
	f := &Files{cfg: cfg}
	if err := f.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("raftlog: cannot open the raft log in %s: %w", cfg.Dir, err), f.Close())
	}
	return f, nil
}

// Close closes the files. REQUIRES: no other call is in progress.
func (f *Files) Close() error {
	var err error
	if f.w.file != nil {
		err = f.w.file.Close()
	}
	for _, s := range f.segments {
		err = errors.Join(err, s.close())
	}
	return err
}

// Written returns the number of bytes written to the log files since they were opened.
func (f *Files) Written() int64 { return f.bytesWritten.Load() }

// Size returns the total size of the log files.
func (f *Files) Size() int64 { return f.size.Load() }

// search returns the index of a group's log in f.groups, or the index at which it would be inserted.
func (f *Files) search(id mvcc.GroupID) (i int, found bool) {
	return slices.BinarySearchFunc(f.groups, id, func(l *groupLog, id mvcc.GroupID) int { return int(l.id) - int(id) })
}

// group returns the log of a group, creating it if needed.
func (f *Files) group(id mvcc.GroupID) *groupLog {
	i, found := f.search(id)
	if !found {
		f.groups = slices.Insert(f.groups, i, &groupLog{id: id})
	}
	return f.groups[i]
}

// find returns the log of a group, or nil if there is none.
func (f *Files) find(id mvcc.GroupID) *groupLog {
	if i, found := f.search(id); found {
		return f.groups[i]
	}
	return nil
}

// Groups returns the groups that have a log.
func (f *Files) Groups() []mvcc.GroupID {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []mvcc.GroupID
	for _, l := range f.groups {
		all = append(all, l.id)
	}
	return all
}

// Load calls fn for each entry of a group's log, in order, and returns the log's state. It returns false if the log was
// never written.
func (f *Files) Load(g mvcc.GroupID, fn func(p Position, bytes int) error) (s Stored, found bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil {
		return Stored{}, false, nil
	}
	for i, p := range l.entries {
		if err := fn(Position{l.Begins.Index + 1 + uint64(i), p.term}, int(p.length)); err != nil {
			return Stored{}, false, err
		}
	}
	return l.Stored, true, nil
}

// PinnedBytes returns the size of the log files that must stay while the entry at index is needed. The newest file does
// not count.
func (f *Files) PinnedBytes(g mvcc.GroupID, index uint64) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil || !l.has(index) {
		return 0
	}
	from, bytes := l.at(index).segment, int64(0)
	for _, s := range f.segments[:len(f.segments)-1] {
		if s.number >= from {
			bytes += s.size
		}
	}
	return bytes
}

// Read calls fn for the entries in [lo, hi), until fn returns false.
func (f *Files) Read(g mvcc.GroupID, lo, hi uint64, fn func(*raftpb.Entry) bool) error {
	for ; lo < hi; lo++ {
		e, err := f.readEntry(g, lo)
		if err != nil {
			return fmt.Errorf("raftlog: cannot read entry %d of group %d: %w", lo, g, err)
		}
		if !fn(e) {
			return nil
		}
	}
	return nil
}

func (f *Files) readEntry(g mvcc.GroupID, index uint64) (*raftpb.Entry, error) {
	s, p, err := f.pin(g, index)
	if err != nil {
		return nil, err
	}
	defer f.unpin(s)
	file, err := f.reader(s)
	if err != nil {
		return nil, err
	}
	row := make([]byte, entryBytes+int(p.length))
	if _, err := file.ReadAt(row, p.offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	e, ok := decodeEntry(g, index, row)
	if !ok || e.GetTerm() != p.term {
		return nil, fmt.Errorf("%s is damaged at byte %d", f.path(s), p.offset)
	}
	return e, nil
}

// pin locates an entry, and protects its file from reuse and removal until unpin. The caller can then read without a
// lock.
func (f *Files) pin(g mvcc.GroupID, index uint64) (*segment, place, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil || !l.has(index) {
		return nil, place{}, errors.New("the entry is not in the raft log")
	}
	p := l.at(index)
	i := slices.IndexFunc(f.segments, func(s *segment) bool { return s.number == p.segment })
	if i < 0 {
		return nil, place{}, errors.New("the log file that holds the entry is missing")
	}
	f.segments[i].readers++
	return f.segments[i], p, nil
}

// reader returns the open file of a segment. The file is valid until unpin is called. REQUIRES: the segment is pinned.
func (f *Files) reader(s *segment) (engine.File, error) {
	f.mu.Lock()
	file := s.reader
	f.mu.Unlock()
	if file != nil {
		return file, nil
	}
	file, err := f.cfg.FS.Open(f.path(s))
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	other := s.reader
	if other == nil {
		s.reader = file
	}
	f.mu.Unlock()
	if other != nil { // Another goroutine has opened the file meanwhile.
		return other, file.Close()
	}
	return file, nil
}

func (f *Files) unpin(s *segment) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.readers--
}

// Write appends changes to the logs. If sync is set, the changes are durable on return. Otherwise the write may be
// deferred.
//
// If an entry is too long, Write returns an error and writes nothing. If the disk fails, Write calls Config.Fatal and
// exits the goroutine.
func (f *Files) Write(changes []Change, sync bool) error {
	for i := range changes {
		if err := changes[i].check(); err != nil {
			return err
		}
	}
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	if f.failed {
		runtime.Goexit() // An earlier failure has already called Config.Fatal.
	}
	f.failed = true // Cleared below if the write succeeds.
	if err := f.write(changes, sync); err != nil {
		f.cfg.Fatal(fmt.Errorf("raftlog: cannot write to %s: %w", f.cfg.Dir, err))
		runtime.Goexit()
	}
	f.failed = false
	return nil
}

// check returns an error if the change does not fit the format.
func (c *Change) check() error {
	if len(c.HardState) > math.MaxUint16 {
		return fmt.Errorf("raftlog: the raft HardState is too large (%d bytes)", len(c.HardState))
	}
	for _, e := range c.Entries {
		if len(e.GetData()) > math.MaxUint32 || e.GetType() > math.MaxUint8 {
			return fmt.Errorf("raftlog: entry %d of group %d is too large (%d bytes) or has an invalid type (%d)",
				e.GetIndex(), c.Group, len(e.GetData()), e.GetType())
		}
	}
	return nil
}

func (f *Files) write(changes []Change, sync bool) error {
	if !sync && !slices.ContainsFunc(changes, needsRecord) {
		f.truncate(changes) // The truncation is written to disk with the next record.
		return nil
	}
	if f.unsynced {
		// Sync the previous record first, so that only the last record can be incomplete after a crash.
		if err := f.w.file.SyncData(); err != nil {
			return err
		}
		f.unsynced = false
	}
	bytes := 0
	for i := range changes {
		for _, e := range changes[i].Entries {
			bytes += entryBytes + len(e.GetData())
		}
	}
	at, err := f.beginRecord(int64(bytes))
	if err != nil {
		return err
	}
	began := f.w.offset
	if began == 0 {
		changes = append(f.entriesToCopy(at), changes...)
	}
	f.places = f.places[:0]
	for i := range changes {
		f.writeChange(at, &changes[i])
	}
	if err := f.w.end(); err != nil {
		return err
	}
	f.bytesWritten.Add(f.w.offset - began)
	if sync {
		if err := f.w.file.SyncData(); err != nil {
			return err
		}
	}
	f.unsynced = !sync
	if err := f.applyRecord(at, changes); err != nil || f.unsynced {
		return err
	}
	return f.removeObsolete()
}

// needsRecord reports whether a change does more than truncate a log.
func needsRecord(c Change) bool { return c.Restart != nil || len(c.Entries) > 0 || c.HardState != nil }

// truncate applies the given truncations in memory only.
func (f *Files) truncate(changes []Change) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range changes {
		f.group(c.Group).truncate(*c.Truncate)
	}
}

func (f *Files) writeChange(at *segment, c *Change) {
	if c.Restart != nil {
		f.w.item(itemRestart, c.Group)
		f.w.position(*c.Restart)
	}
	if c.Truncate != nil {
		f.w.item(itemTruncate, c.Group)
		f.w.position(*c.Truncate)
	}
	for _, e := range c.Entries {
		offset := f.w.entry(c.Group, e)
		f.places = append(f.places, place{term: e.GetTerm(), offset: offset, segment: at.number, length: uint32(len(e.GetData()))})
	}
	if c.HardState != nil {
		f.w.item(itemHardState, c.Group)
		f.w.hardState(c.HardState)
	}
}

// applyRecord applies the changes in memory. Call it after writing them to the given segment.
func (f *Files) applyRecord(at *segment, changes []Change) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.w.offset > at.size {
		f.size.Add(f.w.offset - at.size)
		at.size = f.w.offset
	}
	places := f.places
	for i := range changes {
		c := &changes[i]
		l := f.group(c.Group)
		if c.Restart != nil {
			l.restart(*c.Restart)
		}
		if c.Truncate != nil {
			l.truncate(*c.Truncate)
		}
		for _, e := range c.Entries {
			if err := l.put(e.GetIndex(), places[0]); err != nil {
				return err
			}
			l.oldestNeeded = min(l.oldestNeeded, at.number)
			places = places[1:]
		}
		if c.HardState != nil {
			l.HardState = slices.Clone(c.HardState)
		}
	}
	if !f.unsynced {
		for _, l := range f.groups {
			l.markWritten()
		}
	}
	return nil
}
