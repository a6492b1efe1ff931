package raftlog

import (
	"fmt"
	"math"
	"runtime"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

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
			bytes += entryHeaderBytes + len(e.GetData())
		}
	}
	at, err := f.beginRecord(int64(bytes))
	if err != nil {
		return err
	}
	startOffset := f.w.offset
	if startOffset == 0 {
		changes = append(f.entriesToCopy(at), changes...)
	}
	f.locations = f.locations[:0]
	for i := range changes {
		f.writeChange(at, &changes[i])
	}
	if err := f.w.end(); err != nil {
		return err
	}
	f.bytesWritten.Add(f.w.offset - startOffset)
	if sync {
		if err := f.w.file.SyncData(); err != nil {
			return err
		}
	}
	f.unsynced = !sync
	if err := f.applyRecord(at, changes); err != nil || f.unsynced {
		return err
	}
	if err := f.advanceMark(); err != nil {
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
		if c.Truncate != nil {
			f.group(c.Group).truncate(*c.Truncate)
		}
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
		f.locations = append(f.locations, entryLocation{
			term: e.GetTerm(), offset: offset, segment: at.number, length: uint32(len(e.GetData())), entryType: byte(e.GetType()),
		})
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
	at.end = f.w.offset
	if f.w.offset > at.size {
		f.size.Add(f.w.offset - at.size)
		at.size = f.w.offset
	}
	locations := f.locations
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
			if err := l.put(e.GetIndex(), locations[0]); err != nil {
				return err
			}
			l.oldestNeeded = min(l.oldestNeeded, at.number)
			locations = locations[1:]
		}
		if c.HardState != nil {
			l.HardState = slices.Clone(c.HardState)
		}
	}
	if !f.unsynced {
		f.mark.Segment = at.number
		f.mark.Offset = at.end
		for _, l := range f.groups {
			l.markWritten()
		}
	}
	if invariants.Enabled {
		f.assertLocked(at)
	}
	return nil
}

// assertLocked checks invariants 3 and 5 of doc.go, after a write to the given segment.
func (f *Files) assertLocked(at *segment) {
	end := Mark{Segment: at.number, Offset: at.end}
	invariants.Assertf(!end.Before(f.mark) && (!f.unsynced || f.mark.Before(end)), "raftlog: the mark %+v is ahead of the synced records", f.mark)
	for _, l := range f.groups {
		invariants.Assertf(len(l.entries) == 0 || l.entries[0].segment >= f.segments[0].number, "raftlog: a segment with entries of group %d is gone", l.id)
	}
}
