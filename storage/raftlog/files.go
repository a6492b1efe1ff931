package raftlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/openfiles"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// DefaultSegmentBytes is the size at which a log file is full.
const DefaultSegmentBytes = 16 << 20

// Position is an entry's place in a group's log.
type Position struct{ Index, Term uint64 }

// Before reports whether a log that ends at p would lose an election against one that ends at other.
func (p Position) Before(other Position) bool {
	return p.Term < other.Term || (p.Term == other.Term && p.Index < other.Index)
}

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
	// PrevLastIndex is the last index that the log had prior to this change.
	PrevLastIndex uint64
}

// LogState holds the metadata of a group's raft log.
type LogState struct {
	// Truncated is the position that immediately precedes the log's first entry.
	Truncated Position
	HardState []byte
}

// Config configures Files.
type Config struct {
	// Dir is the directory of the log files. It must exist.
	Dir string
	FS  engine.FS
	// SegmentBytes defaults to DefaultSegmentBytes.
	SegmentBytes int64
	// maxReaders bounds the segments that stay open after a read. Only tests set it.
	maxReaders int
	// MarkPath, if set, is the file that stores the [Mark]. It should be outside Dir, so that the two are not lost
	// together.
	MarkPath string
	// Born becomes Mark.Born if there are no log files yet.
	Born int64
	// Logger receives warnings. May be nil.
	Logger *slog.Logger
	// ReadOnly opens the files only for reading, until [Files.Resume] is called.
	ReadOnly bool
	// Fatal is called when a write or sync fails. It must not block. It is required unless ReadOnly is set.
	Fatal func(error)
}

// Files stores the logs of all groups of a member.
type Files struct {
	cfg Config
	// disk is set by SetDisk. It may be nil.
	disk *headroom.Disk
	// bytesWritten counts all bytes written. size is the current total size of the log files.
	bytesWritten, size atomic.Int64
	// note is the open file of Config.MarkPath, or nil.
	note *engine.Note
	// markUnsynced is set if that file has changed since its last sync.
	markUnsynced atomic.Bool
	// noteMu is held while that file is written, and guards noted. Acquire it before mu.
	noteMu sync.Mutex
	// noted is the file's content.
	noted Mark
	// markMoved wakes the goroutine of StoreMarkInBackground, for which background waits. It is nil without that goroutine.
	markMoved  chan struct{}
	background sync.WaitGroup

	// writeMu serializes writers, and guards the fields between here and mu. Acquire writeMu before mu.
	writeMu sync.Mutex
	// w writes to the newest log file. w.file is nil if there is no log file.
	w recordWriter
	// unsynced is set if the last write to the log file was not synced.
	unsynced bool
	// meanRecordBytes is a moving average of the sizes of records.
	meanRecordBytes int64
	failed          bool
	// lastRecord is the offset of the last record that Open has replayed.
	lastRecord int64
	// locations holds the file position of each raft entry in the record that is being written. The slice is reused.
	locations []entryLocation

	// mu guards the fields below. Changing them requires both mu and writeMu, so either lock suffices for reading.
	//
	// Do not take another lock or access a file under mu: raft's heartbeats must go on even if the disk hangs.
	mu sync.Mutex
	// segments holds the log files, sorted by number, the newest last.
	segments []*segment
	// groups is sorted by ID.
	groups []*groupLog
	mark   Mark
	// firstReplayed is a segment number. Open skips the segments below it.
	firstReplayed uint64
}

// Open reads all log files. If entries are missing or damaged, it changes nothing and returns an [engine.FileError].
func Open(cfg Config) (*Files, error) {
	cfg.SegmentBytes = cmp.Or(cfg.SegmentBytes, DefaultSegmentBytes)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Files{cfg: cfg}
	err := engine.Damaged(cfg.Dir, f.load())
	if err == nil && !cfg.ReadOnly {
		err = f.Resume()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("raftlog: cannot open the raft log: %w", err), f.Close())
	}
	return f, nil
}

// Resume prepares files that were opened with Config.ReadOnly for writing. REQUIRES: no other call is in progress.
func (f *Files) Resume() error {
	if len(f.segments) > 0 {
		if err := f.openForAppend(f.lastRecord, f.newest().end); err != nil {
			return err
		}
	}
	return f.openMark()
}

// SetDisk makes the files grow in steps that the disk takes without a queue. REQUIRES: no other call is in progress.
func (f *Files) SetDisk(d *headroom.Disk) { f.disk = d }

func (f *Files) newest() *segment { return f.segments[len(f.segments)-1] }

// Close closes the files. REQUIRES: no other call is in progress.
func (f *Files) Close() error {
	var err error
	if f.w.file != nil {
		err = f.w.file.Close()
	}
	if f.markMoved != nil {
		close(f.markMoved)
		f.background.Wait()
	}
	if f.note != nil {
		err = errors.Join(err, f.SyncMark(), f.note.Close())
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
func (f *Files) Load(g mvcc.GroupID, fn func(p Position, bytes int) error) (s LogState, found bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil {
		return LogState{}, false, nil
	}
	for i, loc := range l.entries {
		if err := fn(Position{l.Truncated.Index + 1 + uint64(i), loc.term}, int(loc.length)); err != nil {
			return LogState{}, false, err
		}
	}
	return l.LogState, true, nil
}

// PinnedBytes returns the total size of the log files that cannot be removed until group g drops the entry at the given
// index. The newest file is not counted.
func (f *Files) PinnedBytes(g mvcc.GroupID, index uint64) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil || !l.has(index) {
		return 0
	}
	from := l.at(index).segment
	bytes := int64(0)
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
	s, loc, err := f.pin(g, index)
	if err != nil {
		return nil, err
	}
	defer f.unpin(s)
	return f.readEntryAt(s, loc, g, index)
}

func (f *Files) readEntryAt(s *segment, loc entryLocation, g mvcc.GroupID, index uint64) (*raftpb.Entry, error) {
	file, err := f.reader(s)
	if err != nil {
		return nil, engine.Damaged(f.path(s), err)
	}
	row := make([]byte, entryHeaderBytes+int(loc.length))
	if _, err := file.ReadAt(row, loc.offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, engine.Damaged(f.path(s), err)
	}
	e, ok := decodeEntry(g, index, row)
	if !ok || e.GetTerm() != loc.term || byte(e.GetType()) != loc.entryType {
		return nil, f.damagedAt(s, loc.offset)
	}
	return e, nil
}

func (f *Files) damagedAt(s *segment, offset int64) error {
	return engine.Damaged(f.path(s), fmt.Errorf("wrong checksum at byte %d", offset))
}

// pin locates an entry, and protects its file from reuse and removal until unpin is called. While the file is pinned,
// the caller can read it without a lock.
func (f *Files) pin(g mvcc.GroupID, index uint64) (*segment, entryLocation, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l := f.find(g)
	if l == nil || !l.has(index) {
		return nil, entryLocation{}, errors.New("the entry is not in the raft log")
	}
	loc := l.at(index)
	i := slices.IndexFunc(f.segments, func(s *segment) bool { return s.number == loc.segment })
	if i < 0 {
		return nil, entryLocation{}, errors.New("the log file that holds the entry is missing")
	}
	f.segments[i].readers++
	return f.segments[i], loc, nil
}

// reader returns the open file of a segment. The file is valid while the segment is pinned. A caller that has the Files
// to itself need not pin the segment; its file is then valid until the next call of reader.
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
	idle := f.takeSurplusReadersLocked(s)
	f.mu.Unlock()
	for _, r := range idle {
		_ = r.Close() // Nothing was written.
	}
	if other != nil { // Another goroutine has opened the file meanwhile.
		return other, file.Close()
	}
	return file, nil
}

// takeSurplusReadersLocked takes the open files of the oldest unpinned segments, until at most Config.maxReaders are
// left besides that of inUse. The caller must close them.
func (f *Files) takeSurplusReadersLocked(inUse *segment) (surplus []engine.File) {
	maxOpen := cmp.Or(f.cfg.maxReaders, openfiles.Shares().Log)
	numOpen := 0
	for _, s := range slices.Backward(f.segments) {
		if s.reader == nil || s == inUse {
			continue
		}
		if numOpen++; numOpen > maxOpen && s.readers == 0 {
			surplus = append(surplus, s.reader)
			s.reader = nil
		}
	}
	return surplus
}

func (f *Files) unpin(s *segment) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.readers--
}
