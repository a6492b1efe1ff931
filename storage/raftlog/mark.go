package raftlog

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A Mark says how far the files are synced. It advances with every synced write, and only damage sets it back. Its JSON
// is part of the protocol between members.
type Mark struct {
	// Born is the time at which the files were empty, in Unix nanoseconds. It tells them from those of a member that
	// was wiped. It is 0 if it is unknown.
	Born int64 `json:"born"`
	// Segment and Offset locate the end of the last synced record.
	Segment uint64 `json:"segment"`
	Offset  int64  `json:"offset"`
}

// Before reports whether m is an earlier position than other.
func (m Mark) Before(other Mark) bool {
	return m.Segment < other.Segment || (m.Segment == other.Segment && m.Offset < other.Offset)
}

// IsOtherLog reports whether m belongs to other files than an earlier mark, which may be nil.
func (m Mark) IsOtherLog(earlier *Mark) bool {
	return earlier != nil && m.Born != 0 && m.Born != earlier.Born
}

// markBytes is the size of a stored Mark: its three numbers, big-endian.
const markBytes = 3 * 8

// Mark returns how far the files are synced.
func (f *Files) Mark() Mark {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mark
}

// readMark returns the stored mark. Without one it returns the zero value, which every log has reached.
func (f *Files) readMark() (Mark, error) {
	if f.cfg.MarkPath == "" {
		return Mark{}, nil
	}
	mark, err := ReadMark(f.cfg.FS, f.cfg.MarkPath)
	switch {
	case errors.Is(err, engine.ErrBadNote):
		f.cfg.Logger.Warn("cannot read how far the raft log was synced; damage at its end would pass for a torn write", "error", err)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return Mark{}, fmt.Errorf("cannot read %s (you can delete it): %w", f.cfg.MarkPath, err)
	}
	return mark, nil
}

// ReadMark reads the file of Config.MarkPath.
func ReadMark(fsys engine.FS, path string) (Mark, error) {
	b, err := engine.ReadNote(fsys, path)
	if len(b) < markBytes {
		return Mark{}, cmp.Or(err, engine.ErrBadNote)
	}
	be := binary.BigEndian
	return Mark{Born: int64(be.Uint64(b)), Segment: be.Uint64(b[8:]), Offset: int64(be.Uint64(b[16:]))}, nil
}

// loadMark sets f.mark to the end of the replayed files. It returns an error if they were once synced further.
func (f *Files) loadMark() error {
	stored, err := f.readMark()
	if err != nil {
		return err
	}
	f.mark = Mark{Born: f.cfg.Born}
	if len(f.segments) > 0 {
		f.mark = Mark{Born: stored.Born, Segment: f.newest().number, Offset: f.newest().end}
	}
	if len(f.segments) == 0 && stored.Segment > 0 {
		return errors.New("the member has run before, but its raft log is missing")
	}
	if f.mark.Segment < stored.Segment {
		return fmt.Errorf("its newest file, %016x-*.log, is missing", stored.Segment)
	}
	for _, s := range f.segments {
		if s.number == stored.Segment && s.number >= f.firstReplayed && s.end < stored.Offset {
			return fmt.Errorf("%s was synced up to byte %d, but is intact only up to byte %d", f.path(s), stored.Offset, s.end)
		}
	}
	return nil
}

// openMark durably stores f.mark, and keeps its file open.
func (f *Files) openMark() (err error) {
	if f.cfg.MarkPath == "" {
		return nil
	}
	if f.note, err = engine.OpenNote(f.cfg.FS, f.cfg.MarkPath); err != nil {
		return err
	}
	return errors.Join(f.writeNote(f.mark), f.SyncMark(), engine.SyncDir(f.cfg.FS, f.cfg.FS.PathDir(f.cfg.MarkPath)))
}

// StoreMarkInBackground keeps writes from waiting for the disk of Config.MarkPath. The stored mark may then lack the last
// records after the death of the process, as it may after a power cut.
//
// REQUIRES: the files are open for writing, and no other call is in progress.
func (f *Files) StoreMarkInBackground() {
	f.markMoved = make(chan struct{}, 1)
	f.background.Go(func() {
		for range f.markMoved {
			if err := f.storeMark(); err != nil {
				f.cfg.Fatal(fmt.Errorf("raftlog: cannot write to %s: %w", f.cfg.MarkPath, err))
				return
			}
		}
	})
}

// advanceMark is called after each sync, before the caller acknowledges the write.
func (f *Files) advanceMark() error {
	if f.markMoved == nil {
		return f.storeMark()
	}
	select {
	case f.markMoved <- struct{}{}:
	default:
	}
	return nil
}

// storeMark writes f.mark without a sync, if it has changed.
func (f *Files) storeMark() error {
	f.noteMu.Lock()
	defer f.noteMu.Unlock()
	if mark := f.Mark(); f.note != nil && mark != f.noted {
		return f.writeNote(mark)
	}
	return nil
}

func (f *Files) writeNote(mark Mark) error {
	var b [markBytes]byte
	binary.BigEndian.PutUint64(b[:], uint64(mark.Born))
	binary.BigEndian.PutUint64(b[8:], mark.Segment)
	binary.BigEndian.PutUint64(b[16:], uint64(mark.Offset))
	defer f.markUnsynced.Store(true)
	if err := f.note.Write(b[:]); err != nil {
		return err
	}
	f.noted = mark
	return nil
}

// SyncMark makes the mark survive a power cut. It does not delay writers.
func (f *Files) SyncMark() error {
	if f.markMoved != nil {
		if err := f.storeMark(); err != nil {
			return err
		}
	}
	if !f.markUnsynced.Swap(false) {
		return nil
	}
	return f.note.Sync()
}
