package raftlog

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Remains holds the entries that can still be read from damaged files. It includes entries that were truncated, because
// a damaged state may need them again. It is not safe for concurrent use.
type Remains struct {
	files *Files
	// entries holds each group's entries in index order, with gaps.
	entries map[mvcc.GroupID][]remain
	// last holds the index that each group's log is known to have reached.
	last map[mvcc.GroupID]uint64
	// hard holds each group's last readable hard state.
	hard map[mvcc.GroupID][]byte
	// isExact makes it keep only the entries that no lost record can have replaced.
	isExact bool
	// isEndKnown is set if no record is lost since the last summary of the logs.
	isEndKnown bool
}

type remain struct {
	index   uint64
	segment *segment
	at      entryLocation
}

// OpenRemains reads every intact record in cfg.Dir, and reports all else to onDamage. It changes no file.
func OpenRemains(cfg Config, onDamage func(error)) *Remains { return openRemains(cfg, false, onDamage) }

func openRemains(cfg Config, isExact bool, onDamage func(error)) *Remains {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Files{cfg: cfg}
	r := &Remains{
		files: f, entries: map[mvcc.GroupID][]remain{}, last: map[mvcc.GroupID]uint64{}, hard: map[mvcc.GroupID][]byte{}, isExact: isExact,
	}
	report := func(path string, err error) {
		if err != nil {
			onDamage(engine.Damaged(path, err))
		}
	}
	report(cfg.Dir, f.list())
	for _, s := range f.segments {
		err := r.scan(s)
		report(f.path(s), err)
		r.isEndKnown = err == nil && (s.end > 0 || r.isEndKnown)
	}
	report(cfg.Dir, f.loadMark())
	return r
}

// scan reads the intact records of a segment, and returns its first damage.
func (r *Remains) scan(s *segment) (damage error) {
	opened, err := r.files.reader(s)
	if err != nil {
		return err
	}
	file := &forgivingReader{File: opened, size: s.size}
	for {
		start, found, err := findRecord(file, s, s.end, r.isExact)
		if !found {
			return cmp.Or(file.err, damage, err)
		}
		if start > s.end {
			damage = cmp.Or(damage, r.files.damagedAt(s, s.end))
			if r.isExact {
				clear(r.entries)
			}
		}
		s.end = start + 1 // Go on even if the record cannot be read again.
		records := recordReader{in: bufio.NewReaderSize(io.NewSectionReader(file, start, s.size), readBytes), id: s.id, offset: start, ignoresData: r.isExact}
		for items, err := records.read(); err == nil; items, err = records.read() {
			s.end = records.offset
			for i := range items {
				r.add(s, &items[i])
			}
		}
	}
}

func (r *Remains) add(s *segment, it *item) {
	entries := r.entries[it.group]
	index := it.position.Index
	switch it.kind {
	case itemState:
		if n := len(entries); r.isExact && n > 0 && it.last != (Position{entries[n-1].index, entries[n-1].at.term}) {
			delete(r.entries, it.group)
		}
		r.last[it.group] = it.last.Index
		r.hard[it.group] = it.hardState
	case itemHardState:
		r.hard[it.group] = it.hardState
	case itemRestart:
		r.entries[it.group] = nil
		r.last[it.group] = index
	case itemEntry:
		for len(entries) > 0 && entries[len(entries)-1].index >= index {
			entries = entries[:len(entries)-1]
		}
		r.entries[it.group] = append(entries, remain{index, s, it.entry})
		r.last[it.group] = index
	}
}

// Groups returns the groups that have a log.
func (r *Remains) Groups() []mvcc.GroupID { return slices.Sorted(maps.Keys(r.last)) }

// Last returns the index that a group's log is known to have reached.
func (r *Remains) Last(g mvcc.GroupID) uint64 { return r.last[g] }

// Each calls fn for the readable entries of a group that follow the given index, in order.
func (r *Remains) Each(g mvcc.GroupID, after uint64, fn func(*raftpb.Entry) error) error {
	for _, found := range r.entries[g] {
		if found.index <= after {
			continue
		}
		if e, err := r.files.readEntryAt(found.segment, found.at, g, found.index); err == nil { // Otherwise fn sees a gap.
			if err := fn(e); err != nil {
				return err
			}
		}
	}
	return nil
}

// Close closes the files.
func (r *Remains) Close() error { return r.files.Close() }

// forgivingReader reads zeros in place of unreadable pages.
type forgivingReader struct {
	engine.File
	size int64
	// err is the first failure.
	err error
}

func (f *forgivingReader) ReadAt(p []byte, offset int64) (int, error) {
	const pageBytes = 4 << 10
	n, err := f.File.ReadAt(p, offset)
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	f.err = cmp.Or(f.err, err)
	for n = 0; n < len(p); {
		at := offset + int64(n)
		if at >= f.size {
			return n, io.EOF
		}
		page := p[n:][:min(int64(len(p)-n), pageBytes-at%pageBytes, f.size-at)]
		if _, err := f.File.ReadAt(page, at); err != nil {
			clear(page)
		}
		n += len(page)
	}
	return n, nil
}
