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
	slots []slot // the slots of the versions, in order
	usage map[usageKey]*Usage
}

// runWriter writes the non-overlapping tables of a [run]. Each table holds the versions of only one time [slot] and one
// [class] of keys. Expired versions can therefore be deleted as whole files.
type runWriter struct {
	a *Store
	run
	table *engine.TableWriter // nil if none is open
	// class, piece and resource describe the key of the last version added: its [class], the index of its key range in
	// classes.pieces, and its Kubernetes resource.
	class, piece int
	resource     []byte
	// resourceUsage points to the usage counters for the resource of the last version added.
	resourceUsage *Usage
	// unchecked counts the bytes written since the last check of the disk space.
	unchecked int
	key       []byte // scratch
}

func newRunWriter(a *Store) runWriter {
	return runWriter{a: a, run: run{usage: map[usageKey]*Usage{}}}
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
	path := w.a.cfg.FS.PathJoin(w.a.incoming(), fmt.Sprintf("%d.sst", w.a.tables.Add(1)))
	if w.table, err = engine.NewTableWriter(w.a.db, w.a.cfg.FS, path); err == nil {
		w.paths = append(w.paths, path)
	}
	return err
}

// checkEvery is the number of bytes between two checks of the disk space.
const checkEvery = 32 << 20

// add adds a version. Versions must be added in order: by time [slot], then by key, then from newest to oldest.
func (w *runWriter) add(s slot, key []byte, rev mvcc.Revision, record []byte) error {
	if w.unchecked += len(key) + len(record); w.unchecked >= checkEvery {
		w.unchecked = 0
		if err := w.a.checkSpace(); err != nil {
			return err
		}
	}
	isNew := len(w.slots) == 0 || w.slots[len(w.slots)-1] != s
	if class := w.a.classes.classOf(key, &w.piece); w.table == nil || class != w.class || isNew {
		w.class = class
		if err := w.next(); err != nil {
			return err
		}
	}
	if isNew {
		w.slots = append(w.slots, s)
	}
	if of := w.a.classes.resource(key); isNew || !bytes.Equal(of, w.resource) {
		w.resource = append(w.resource[:0], of...)
		at := usageKey{s, string(of)}
		if w.resourceUsage = w.usage[at]; w.resourceUsage == nil {
			w.resourceUsage = new(Usage)
			w.usage[at] = w.resourceUsage
		}
	}
	w.resourceUsage.Versions++
	w.resourceUsage.Bytes += int64(len(key) + len(record))
	w.key = engine.AppendVersion(append(s.table(w.key[:0], tableVersions), key...), rev.Main, rev.Sub)
	return w.table.Set(w.key, record)
}

// drop removes the table files of a run that will not be ingested.
func (a *Store) drop(r *run) {
	for _, path := range r.paths {
		_ = a.cfg.FS.Remove(path) // If this fails, the next Open removes the file.
	}
}

// add ingests the tables of r into the database. It then records that the history covers the given interval of group
// g's revisions.
func (a *Store) add(g mvcc.GroupID, done Interval, r *run) error {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	if len(r.paths) > 0 {
		a.addSlots(r.slots)
		if err := a.db.Ingest(context.Background(), r.paths); err != nil {
			return fmt.Errorf("history: cannot add old versions of keys to the database: %w", err)
		}
	}
	batch := a.db.NewBatch()
	defer func() { _ = batch.Close() }()
	a.mu.Lock()
	now := maps.Clone(a.covered)
	a.mu.Unlock()
	var err error
	now[g], err = cover(batch, g, now[g], done)
	var added Usage
	for at, u := range r.usage {
		added.add(*u)
		key := at.encode(done.To, g)
		if err == nil {
			err = a.addWritten(key, u)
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
	a.mu.Lock()
	a.covered = now
	a.mu.Unlock()
	a.Versions.Add(added.Versions)
	a.Bytes.Add(added.Bytes)
	a.grown.Store(true)
	return nil
}

// addSlots adds slots to a.present. It is called before their versions are ingested.
func (a *Store) addSlots(more []slot) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := append(slices.Clone(a.present), more...)
	slices.Sort(all)
	a.present = slices.Compact(all)
}
