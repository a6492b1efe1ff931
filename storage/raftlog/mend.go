package raftlog

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A Mend is a plan to replace files that [Open] refuses, or that do not fit the state. Each new log begins where the
// state ends, so damage in entries that are applied costs nothing.
type Mend struct {
	remains *Remains
	applied map[mvcc.GroupID]Position
	// IsBehind is set if the state is newer than the log. The files were then copied while they were in use, and votes
	// and entries from the time of the copy may be missing.
	IsBehind bool
}

// PlanMend returns an error unless the files reach their stored mark, and hold each group's last hard state and all
// entries after the given ones. It changes no file.
func PlanMend(cfg Config, applied map[mvcc.GroupID]Position) (*Mend, error) {
	m := &Mend{remains: openRemains(cfg, true, func(error) {}), applied: applied}
	defer func() { _ = m.remains.Close() }() // Nothing was written. A later read opens its file again.
	f := m.remains.files
	if stored, err := f.readMark(); err != nil || stored.Segment == 0 || f.loadMark() != nil || !m.remains.isEndKnown {
		return nil, errors.New("raftlog: the newest records may be lost")
	}
	for g, at := range applied {
		m.IsBehind = m.IsBehind || at.Index > m.remains.last[g]
		if err := m.each(g, func(*raftpb.Entry) error { return nil }); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// each calls fn for all entries of a group's new log.
func (m *Mend) each(g mvcc.GroupID, fn func(*raftpb.Entry) error) error {
	at := m.applied[g]
	gap := fmt.Errorf("raftlog: the log of group %d lacks entries that are not applied", g)
	if slices.ContainsFunc(m.remains.entries[g], func(e remain) bool { return e.index == at.Index && e.at.term != at.Term }) {
		return gap
	}
	err := m.remains.Each(g, at.Index, func(e *raftpb.Entry) error {
		if e.GetIndex() != at.Index+1 || e.GetTerm() < at.Term {
			return gap
		}
		at = Position{e.GetIndex(), e.GetTerm()}
		return fn(e)
	})
	if last, ok := m.remains.last[g]; err == nil && (!ok || at.Index < last) {
		return gap
	}
	return err
}

// Last returns the end of a group's new log.
func (m *Mend) Last(g mvcc.GroupID) Position {
	if all := m.remains.entries[g]; m.remains.last[g] > m.applied[g].Index {
		return Position{m.remains.last[g], all[len(all)-1].at.term}
	}
	return m.applied[g]
}

// Mark returns how far the old files are synced.
func (m *Mend) Mark() Mark { return m.remains.files.mark }

// Apply atomically adds a segment that holds the new logs, and makes all others obsolete.
func (m *Mend) Apply() error {
	defer func() { _ = m.remains.Close() }() // Those files are only read.
	f := m.remains.files
	s := newSegment(f.newest().number + 1)
	temp := f.cfg.FS.PathJoin(f.cfg.Dir, mendName)
	file, err := f.cfg.FS.Create(temp, diskWriteCategory)
	if err != nil {
		return err
	}
	if err = errors.Join(m.write(&recordWriter{file: file}, s), file.Close()); err == nil {
		err = f.cfg.FS.Rename(temp, f.path(s))
	}
	if err != nil {
		return errors.Join(err, f.cfg.FS.Remove(temp))
	}
	return engine.SyncDir(f.cfg.FS, f.cfg.Dir)
}

// mendName is the name of the new segment until it is complete.
const mendName = "mend.tmp"

func (m *Mend) write(w *recordWriter, s *segment) error {
	groups := slices.Sorted(maps.Keys(m.applied))
	w.begin(s.id)
	w.item(itemOldestNeeded, 0)
	w.uint64(s.number)
	for _, g := range groups {
		w.item(itemState, g)
		w.position(m.applied[g])
		w.position(m.applied[g])
		w.hardState(m.remains.hard[g])
	}
	if err := w.end(); err != nil {
		return err
	}
	for _, g := range groups {
		err := m.each(g, func(e *raftpb.Entry) error {
			w.begin(s.id)
			w.entry(g, e)
			return w.end()
		})
		if err != nil {
			return err
		}
	}
	return w.file.Sync()
}
