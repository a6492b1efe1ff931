package raftlog

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"syscall"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// minCopyAge is how many newer segments must exist before a segment counts as old. The live entries of an old
	// segment may be copied forward, so that its file can be reused.
	minCopyAge = 4
	// maxCopyFraction limits the fraction of a new segment that is filled with entries copied from old segments (see
	// minCopyAge).
	maxCopyFraction = 1. / 16
	// spareSegments limits the obsolete segments that are kept for reuse.
	spareSegments = 4
	// [Files.preallocate] adds space for preallocateRecords records at a time: at least minPreallocateBytes, and at most
	// preallocateBytes. The next sync waits for it.
	preallocateRecords  = 32
	minPreallocateBytes = 64 << 10
	preallocateBytes    = 256 << 10
	// diskWriteCategory labels the writes to the raft log's files in the file system's statistics.
	diskWriteCategory = "pebbledash-raftlog"
)

// segment is one log file.
type segment struct {
	number, id uint64
	// size is the file's size. Only the newest segment's size changes, and only while Files.writeMu is held.
	size int64
	// end is the offset that follows the last record. Files.mu guards it.
	end int64
	// opened identifies the file that was opened for appending, or is nil. It is set before the segment is in use.
	opened *syscall.Stat_t
	// isSealed is set if no record may be added, although the segment is not full.
	isSealed bool
	// reader is the file opened for reading, or nil. Files.mu guards it.
	reader engine.File
	// readers counts the reads in progress, which keep the segment from being reused or removed. Files.mu guards it.
	readers int
}

func newSegment(number uint64) *segment {
	var id [idBytes]byte
	_, _ = rand.Read(id[:]) // rand.Read never fails.
	return &segment{number: number, id: binary.BigEndian.Uint64(id[:])}
}

func (s *segment) close() error {
	if s.reader == nil {
		return nil
	}
	err := s.reader.Close()
	s.reader = nil
	return err
}

func (f *Files) path(s *segment) string {
	return f.cfg.FS.PathJoin(f.cfg.Dir, fmt.Sprintf("%016x-%016x.log", s.number, s.id))
}

// IsFileName reports whether name is that of a log file.
func IsFileName(name string) bool {
	_, ok := parseName(name)
	return ok
}

// parseName parses a segment's file name, as built by Files.path.
func parseName(name string) (*segment, bool) {
	s := &segment{}
	n, err := fmt.Sscanf(name, "%016x-%016x.log", &s.number, &s.id)
	return s, n == 2 && err == nil && len(name) == len("0123456789abcdef-0123456789abcdef.log")
}

// beginRecord starts a log record of about the given size, in a new segment if the current one is full. If any log
// truncations are not yet on disk, it writes them to the record.
func (f *Files) beginRecord(bytes int64) (*segment, error) {
	if invariants.Enabled {
		invariants.Assertf(!f.unsynced, "raftlog: a record follows one that is not synced")
	}
	if f.w.file == nil || f.w.offset >= f.cfg.SegmentBytes || f.newest().isSealed {
		if err := f.beginSegment(); err != nil {
			return nil, err
		}
	}
	s := f.newest()
	if err := f.preallocate(s, bytes); err != nil {
		return nil, err
	}
	f.w.begin(s.id)
	if f.w.offset == 0 {
		f.writeStates()
		return s, nil
	}
	for _, l := range f.groups {
		if l.truncatedOnDisk != l.Truncated.Index {
			f.w.item(itemTruncate, l.id)
			f.w.position(l.Truncated)
		}
	}
	return s, nil
}

// writeStates writes the header of a new segment. The header has the number of the oldest segment that is still needed,
// and then each group's log bounds and raft hard state.
func (f *Files) writeStates() {
	f.mu.Lock()
	oldestNeeded := f.segments[f.countObsolete()].number
	f.firstReplayed = max(f.firstReplayed, oldestNeeded)
	f.mu.Unlock()
	f.w.item(itemOldestNeeded, 0)
	f.w.uint64(oldestNeeded)
	for _, l := range f.groups {
		f.w.item(itemState, l.id)
		f.w.position(l.Truncated)
		f.w.position(Position{l.last(), l.lastTerm()})
		f.w.hardState(l.HardState)
	}
}

// preallocate appends zeros to the file when the next record does not fit. Later records overwrite the
// zeros and leave the file's size unchanged, so syncing these records is twice as fast.
func (f *Files) preallocate(s *segment, bytes int64) error {
	zeros := min(preallocateBytes, f.cfg.SegmentBytes/4, cmp.Or(f.disk.StepBytes(), math.MaxInt64))
	// Skip preallocation if the record fits, or if the file has reached SegmentBytes. Also skip it while records are large:
	// the zeros would then take more of the disk's bandwidth than the file system's journal does.
	f.meanRecordBytes += (bytes - f.meanRecordBytes) / 4
	if f.w.offset+bytes < s.size || f.meanRecordBytes > zeros/24 || s.size >= f.cfg.SegmentBytes {
		return nil
	}
	zeros = min(zeros, max(preallocateRecords*f.meanRecordBytes, minPreallocateBytes))
	// Write the zeros one page at a time, to keep later syncs small. Linux caches a large write as one block of memory,
	// and can treat the whole block as dirty whenever any part of it changes.
	page := make([]byte, 4<<10)
	for end := s.size + zeros; s.size < end; s.size += int64(len(page)) {
		if _, err := f.w.file.WriteAt(page, s.size); err != nil {
			return err
		}
		f.size.Add(int64(len(page)))
	}
	return nil
}

// beginSegment starts a segment, reusing an obsolete one if possible.
func (f *Files) beginSegment() error {
	if f.w.file != nil {
		err := f.w.file.Close()
		f.w.file = nil
		if err != nil {
			return err
		}
	}
	s := newSegment(1)
	if n := len(f.segments); n > 0 {
		s.number = f.segments[n-1].number + 1
	}
	if old := f.takeObsolete(0); old != nil {
		s.size = old.size
		if err := old.close(); err != nil {
			return err
		}
		if err := f.cfg.FS.Rename(f.path(old), f.path(s)); err != nil {
			return err
		}
	}
	var err error
	if f.w.file, err = f.cfg.FS.OpenReadWrite(f.path(s), diskWriteCategory); err != nil {
		return err
	}
	s.opened = statOf(f.w.file.Stat())
	f.w.offset = 0
	if err := engine.SyncDir(f.cfg.FS, f.cfg.Dir); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.segments = append(f.segments, s)
	return nil
}

// entriesToCopy returns old log entries that should be written again in the new segment. All groups share the segments,
// so a few entries of an idle group can keep an old segment from being freed. Groups with long logs are skipped, to
// limit the copying.
func (f *Files) entriesToCopy(to *segment) (changes []Change) {
	bytesLeft := int64(float64(f.cfg.SegmentBytes) * maxCopyFraction)
	for _, l := range f.groups {
		if len(l.entries) == 0 || l.entries[0].segment+minCopyAge > to.number {
			continue
		}
		bytes := int64(0)
		for _, loc := range l.entries {
			if bytes += entryHeaderBytes + int64(loc.length); bytes > bytesLeft {
				break
			}
		}
		if bytes > bytesLeft {
			continue
		}
		c := Change{Group: l.id}
		err := f.Read(l.id, l.Truncated.Index+1, l.last()+1, func(e *raftpb.Entry) bool {
			c.Entries = append(c.Entries, e)
			return true
		})
		if err != nil {
			// Do not copy a log that cannot be read. Ignore the error here, because a later read will report it.
			continue
		}
		changes = append(changes, c)
		bytesLeft -= bytes
	}
	return changes
}

// countObsolete returns how many of the oldest segments are obsolete and have no readers. The newest segment never
// counts. REQUIRES: f.mu is held.
func (f *Files) countObsolete() int {
	needed := uint64(math.MaxUint64)
	for _, l := range f.groups {
		needed = min(needed, l.oldestNeeded)
	}
	for i, s := range f.segments {
		if i == len(f.segments)-1 || s.number >= needed || s.readers > 0 {
			return i
		}
	}
	return 0
}

// takeObsolete pops the oldest segment if more than maxSpares segments are obsolete, and otherwise returns nil. The
// caller must reuse or remove the segment's file.
func (f *Files) takeObsolete(maxSpares int) *segment {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.countObsolete() <= maxSpares {
		return nil
	}
	s := f.segments[0]
	f.segments = f.segments[1:]
	return s
}

// removeObsolete deletes the segment files that are no longer needed, except for a few spares to reuse.
func (f *Files) removeObsolete() error {
	for {
		spare := spareSegments
		if f.segments[0].size > 2*f.cfg.SegmentBytes {
			spare = 0
		}
		s := f.takeObsolete(spare)
		if s == nil {
			return nil
		}
		if err := errors.Join(s.close(), f.cfg.FS.Remove(f.path(s))); err != nil {
			return err
		}
		f.size.Add(-s.size)
	}
}
