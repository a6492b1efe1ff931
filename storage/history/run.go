package history

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// run is a set of sstables that are ingested together.
type run struct {
	paths []string
	slots []slot // the time slots (ten-minute periods) that the sstables cover, in order
	usage map[usageKey]*Usage
}

// merge adds the sstables of other, which must not overlap those of r.
func (r *run) merge(other *run) {
	r.paths = append(r.paths, other.paths...)
	r.slots = append(r.slots, other.slots...)
	slices.Sort(r.slots)
	r.slots = slices.Compact(r.slots)
	for at, u := range other.usage {
		if r.usage[at] == nil {
			r.usage[at] = new(Usage)
		}
		r.usage[at].add(*u)
	}
}

// runWriter writes versions to a set of non-overlapping sstables. All versions in one sstable belong to the same
// ten-minute period and to the same section (see keyRange.section). So they expire together, and the file can be deleted
// whole.
type runWriter struct {
	history *Store
	run
	table *engine.TableWriter // the sstable being written, or nil
	// section is the keyRange.section of all keys in the current sstable.
	section int
	ranges  keyRanges
	// rangeHint is the previous key's index in runWriter.ranges. It speeds up the lookup of the next key.
	rangeHint int
	// resource is the Kubernetes resource of the last added key.
	resource []byte
	// resourceUsage points to the usage counters of runWriter.resource.
	resourceUsage *Usage
	// unchecked is the number of bytes written since the last check of the disk space.
	unchecked int
	key       []byte // scratch
}

func newRunWriter(st *Store) runWriter {
	return runWriter{history: st, ranges: st.classes.ranges(), run: run{usage: map[usageKey]*Usage{}}}
}

func (w *runWriter) close() error {
	if w.table == nil {
		return nil
	}
	closing := w.table
	w.table = nil
	return closing.Close()
}

// next closes the current table and starts a new one.
func (w *runWriter) next() (err error) {
	if err := w.close(); err != nil {
		return err
	}
	path := w.history.cfg.FS.PathJoin(w.history.incomingDir(), fmt.Sprintf("%d.sst", w.history.tables.Add(1)))
	if w.table, err = engine.NewTableWriter(w.history.db, w.history.cfg.FS, path); err == nil {
		w.paths = append(w.paths, path)
	}
	return err
}

// checkEvery is the number of bytes written between two checks of the free disk space.
const checkEvery = 4 << 20

// add appends a version to the run. Versions must be added in order: by time slot, then by key, then from newest to
// oldest revision.
func (w *runWriter) add(s slot, key []byte, rev mvcc.Revision, record []byte) error {
	if w.unchecked += len(key) + len(record); w.unchecked >= checkEvery {
		w.unchecked = 0
		if err := w.history.checkSpace(minWriteBytes); err != nil {
			return err
		}
	}
	isNew := len(w.slots) == 0 || w.slots[len(w.slots)-1] != s
	if section := w.ranges.lookup(key, &w.rangeHint).section; w.table == nil || section != w.section || isNew {
		w.section = section
		if err := w.next(); err != nil {
			return err
		}
	}
	if isNew {
		w.slots = append(w.slots, s)
	}
	if resource := w.history.classes.resource(key); isNew || !bytes.Equal(resource, w.resource) {
		w.resource = append(w.resource[:0], resource...)
		at := usageKey{s, string(resource)}
		if w.resourceUsage = w.usage[at]; w.resourceUsage == nil {
			w.resourceUsage = new(Usage)
			w.usage[at] = w.resourceUsage
		}
	}
	w.resourceUsage.Versions++
	w.resourceUsage.Bytes += int64(len(key) + len(record))
	w.key = engine.AppendVersion(append(s.appendPrefix(w.key[:0], tableVersions), key...), rev.Main, rev.Sub)
	return w.table.Set(w.key, record)
}

// discardRun removes the files of r's sstables without ingesting them.
func (st *Store) discardRun(r *run) {
	for _, path := range r.paths {
		_ = st.cfg.FS.Remove(path) // If this fails, the next Open removes the file.
	}
}

// ingestRun makes the database ingest r's sstables. Then it records that the history is complete for the given interval
// of group g's revisions.
func (st *Store) ingestRun(g mvcc.GroupID, done Interval, r *run) error {
	st.writeMu.Lock()
	defer st.writeMu.Unlock()
	if len(r.paths) > 0 {
		st.addSlots(r.slots)
		maps.DeleteFunc(st.emptied, func(at slotClass, _ bool) bool { return slices.Contains(r.slots, at.slot) })
		for _, s := range r.slots {
			delete(st.slotSizes, s)
		}
		if err := st.db.Ingest(context.Background(), r.paths); err != nil {
			return fmt.Errorf("history: cannot add old versions of keys to the database: %w", err)
		}
		st.noteIngested(len(r.paths))
	}
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	st.mu.Lock()
	now := maps.Clone(st.covered)
	st.mu.Unlock()
	var err error
	now[g], err = mergeInterval(batch, g, now[g], done)
	var added Usage
	for at, u := range r.usage {
		added.add(*u)
		key := at.encode(done.To, g)
		if err == nil {
			err = st.addStoredUsage(key, u)
		}
		if err == nil {
			err = batch.Set(key, u.encode(), nil)
		}
	}
	if err == nil {
		err = batch.Commit(engine.Sync)
	}
	if err != nil {
		return fmt.Errorf("history: cannot record which revisions are stored and how much space they use: %w", err)
	}
	st.mu.Lock()
	st.covered = now
	st.mu.Unlock()
	st.Versions.Add(added.Versions)
	st.Bytes.Add(added.Bytes)
	st.grown.Store(true)
	return nil
}
