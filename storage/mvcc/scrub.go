package mvcc

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// ScrubPending says whether a compaction has left something to delete.
func (s *Store) ScrubPending() bool { return s.Scrubbed() < s.compacted.Load() || s.cut.Load() }

// HasScrubbed says whether what a compaction at a revision has freed is deleted, as far as it is effective.
func (s *Store) HasScrubbed(rev int64) bool {
	done := s.Scrubbed()
	if s.cut.Load() {
		done--
	}
	return done >= rev || !s.ScrubPending()
}

// Scrubbed returns the compacted revision up to which Scrub has come: below it versions are missing.
func (s *Store) Scrubbed() int64 { return s.scrubbed.Load() }

// Scrub deletes what compactions have freed. Its work grows with the number of
// changes since the last compaction, not with the number of keys: it walks the
// revisions from the last compaction to this one and, for each, deletes the
// version of its key that came before. It looks for these in rounds of many
// changes. A step deletes about stepRows rows in
// one batch; between steps it calls pause, which may wait, and which ends the
// scrub by returning false. What was done is kept: the next Scrub goes on
// behind it. It stops before keys that were deleted in bulk and have no tombstones yet
// (FinishDeletes). For one goroutine.
func (s *Store) Scrub(stepRows int, pause func() bool) error {
	return s.ScrubTo(math.MaxInt64, stepRows, pause)
}

// ScrubTo is Scrub of what compactions up to rev have freed.
func (s *Store) ScrubTo(rev int64, stepRows int, pause func() bool) error {
	for limit := s.scrubLimit(rev); s.Scrubbed() < limit || s.Scrubbed() == limit && s.cut.Load(); limit = s.scrubLimit(rev) {
		if goOn, err := s.scrubSome(rev, stepRows, pause); err != nil || !goOn {
			return err
		}
	}
	return nil
}

// scrubLimit returns up to which revision Scrub may go now: it goes by tombstones, of which
// some may be missing (bulk.go).
func (s *Store) scrubLimit(to int64) int64 {
	to = min(to, s.compacted.Load())
	if l := s.pending(); len(l) > 0 {
		to = min(to, l[0].Rev.Main-1)
	}
	return to
}

// roundSteps is how many steps of changes a round has at most. The more they are, the less it takes to
// find a version: most are beside the one before, and so are their values.
const roundSteps = 32

// scrubSome finds what many changes have replaced, has it kept if there is a Keeper, and deletes it.
func (s *Store) scrubSome(to int64, stepRows int, pause func() bool) (goOn bool, err error) {
	s.scrubbing.Lock()
	locked := true
	defer func() {
		if locked {
			s.scrubbing.Unlock()
		}
	}()
	from, last, target := s.scrubFrom(), s.Scrubbed(), s.scrubLimit(to)
	if from >= target {
		return true, nil // rows were replaced
	}
	if s.cut.Load() {
		last = from
	}
	r := scrubRound{store: s, keeper: s.keeper, from: from, to: target, last: last}
	if err := r.prepare(roundSteps * stepRows); err != nil {
		return false, err
	}
	if r.long {
		replaced := s.replaced.Load()
		s.scrubbing.Unlock()
		locked = false
		return s.scrubLong(from, replaced, stepRows, pause)
	}
	for replaced := s.replaced.Load(); r.last < r.to && s.replaced.Load() == replaced; {
		if err := r.step(stepRows); err != nil {
			return false, err
		}
		s.scrubbing.Unlock()
		locked = false
		if !pause() {
			return false, nil
		}
		s.scrubbing.Lock()
		locked = true
	}
	return true, nil
}

// scrubRound works through revisions, a step at a time. What a step leaves is what a compaction at its
// last revision leaves, so that whoever opens the store then may let it be read from there on
// (doc.go, invariant 4).
type scrubRound struct {
	store *Store
	// keeper is nil if nothing is to be kept.
	keeper Keeper
	// from is what the last round has done, or an older compaction; to is the last revision of this one.
	from, to int64
	// done is up to where the Keeper has everything once this round was prepared.
	done int64
	// changes are those that no step has yet, in the order of revisions. That at revision from is looked
	// at again: a tombstone there was kept.
	changes []scrubChange
	// long says that there are too many: scrubLong has to do them.
	long bool
	// last is the last revision that is done.
	last int64
	// looked counts the changes that were looked at.
	looked int
	// bytes were given to the Keeper, which takes most.
	bytes, most int64
	// kept are the tombstones of the last revision: they may go once a step goes beyond it.
	kept []*scrubChange
}

// scrubChange is a change, and what it frees.
type scrubChange struct {
	key []byte
	rev Revision
	// older is the version that it has replaced, of size bytes; its revision is 0 if there is none, or
	// if it is a tombstone of this round, which goes by itself.
	older Revision
	size  int
	// tombstone says that it is one, and goes by itself.
	tombstone bool
}

// prepare finds what the next changes free, about so many at most.
func (r *scrubRound) prepare(most int) (err error) {
	s := r.store
	it, err := s.db.NewIter(&engine.IterOptions{
		LowerBound: s.group.revsKey(nil, Revision{Main: r.from}),
		UpperBound: s.group.revsKey(nil, Revision{Main: r.to + 1}),
	})
	if err != nil {
		return fmt.Errorf("mvcc: scrub: %w", err)
	}
	defer func() { _ = it.Close() }()
	to := r.to
	return r.bounded(most, func(most int) error {
		r.to = to
		if err := r.list(it, most); err != nil || r.long {
			return err
		}
		return r.lookAll(it)
	})
}

// errTooMuch means that the changes have replaced more than the Keeper takes at once.
var errTooMuch = errors.New("mvcc: a round of a scrub is too large")

// bounded calls fn, which lists about so many changes and looks at them, with fewer if what they have replaced
// is more than the Keeper takes.
func (r *scrubRound) bounded(most int, fn func(most int) error) error {
	if r.keeper == nil {
		return fn(most)
	}
	s, bytes := r.store, r.keeper.Most()
	for n := most; ; {
		// The next are probably as large as those before.
		if s.roundChanges > 0 {
			n = min(most, s.roundChanges)
		}
		r.changes, r.looked, r.bytes, r.most = nil, 0, 0, bytes
		if n == 1 {
			r.most = math.MaxInt64
		}
		err := fn(n)
		if errors.Is(err, errTooMuch) {
			s.roundChanges = max(min(r.looked, n)/2, 1)
			continue
		}
		if err == nil && r.bytes < bytes/4 {
			s.roundChanges = min(2*s.roundChanges, most)
		}
		return err
	}
}

// lookAll finds what the changes have replaced, in the view of it, and has it kept.
func (r *scrubRound) lookAll(it *engine.Iterator) error {
	s := r.store
	data, err := s.cloneForData(it)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	if r.keeper == nil {
		return r.look(data, r.changes)
	}
	r.keeper.Begin(r.from, r.to)
	for rest := r.changes; len(rest) > 0; {
		last := r.keeper.BatchEnd(rest[0].rev.Main)
		n := 1
		for n < len(rest) && rest[n].rev.Main <= last {
			n++
		}
		if err := r.look(data, rest[:n]); err != nil {
			return err
		}
		rest = rest[n:]
	}
	r.keeper.Kept(r.done)
	return nil
}

// list reads the changes. It never cuts a revision, and has one behind the last at least.
func (r *scrubRound) list(it *engine.Iterator, most int) error {
	for ok := it.First(); ok; ok = it.Next() {
		rev, err := splitRevsKey(it.Key())
		if err != nil {
			return err
		}
		if n := len(r.changes); n >= most && rev.Main != r.changes[n-1].rev.Main && rev.Main-1 > r.last {
			r.to = rev.Main - 1
			break
		} else if n >= 2*most {
			r.cutLong(rev.Main)
			break
		}
		key, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("mvcc: scrub: %w", err)
		}
		r.changes = append(r.changes, scrubChange{key: bytes.Clone(key), rev: rev})
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: scrub: %w", err)
	}
	r.done = r.to
	return nil
}

// looksPerYield is how many versions are looked for before others that wait for a processor go first.
const looksPerYield = 16

// look finds what changes have replaced, by key, and of a key from the newest to the oldest: so it
// walks through data, and does not jump about. What is to be kept the Keeper gets.
func (r *scrubRound) look(data *engine.Iterator, changes []scrubChange) error {
	byKey := make([]*scrubChange, len(changes))
	for i := range changes {
		byKey[i] = &changes[i]
	}
	slices.SortFunc(byKey, func(a, b *scrubChange) int {
		if c := bytes.Compare(a.key, b.key); c != 0 {
			return c
		}
		return b.rev.Compare(a.rev)
	})
	var seek []byte
	ok := false
	for i, c := range byKey {
		r.looked++
		if i%looksPerYield == 0 {
			runtime.Gosched()
		}
		seek = r.store.group.dataKey(seek[:0], c.key, c.rev)
		// It often stands there, as what the change before has replaced.
		if !ok || !bytes.Equal(data.Key(), seek) {
			if ok = data.SeekPrefixGE(seek); !ok || !bytes.Equal(data.Key(), seek) {
				if err := data.Error(); err != nil {
					return fmt.Errorf("mvcc: scrub: %w", err)
				}
				continue // damage: whoever reads the revision is told
			}
		}
		// What the same revision has replaced goes with that.
		isLast := i == 0 || byKey[i-1].rev.Main != c.rev.Main || !bytes.Equal(byKey[i-1].key, c.key)
		if v := data.LazyValue(); v.Len() == 0 && isLast {
			c.tombstone = true
			if c.rev.Main < r.to {
				if err := r.keep(data, c.key, c.rev, c.rev.Main+1); err != nil {
					return err
				}
			}
		}
		// There is one older version at most that is not a change of this round: of those behind it each
		// went when the one in front of it was looked at.
		if ok = data.Next(); !ok {
			if err := data.Error(); err != nil {
				return fmt.Errorf("mvcc: scrub: %w", err)
			}
			continue
		}
		_, older, err := splitDataKey(data.Key())
		if err != nil {
			return err
		}
		v := data.LazyValue()
		if v.Len() == 0 && older.Main >= r.from && older.Main < c.rev.Main {
			continue
		}
		c.older, c.size = older, v.Len()
		if err := r.keep(data, c.key, older, c.rev.Main); err != nil {
			return err
		}
	}
	return nil
}

// keep gives the Keeper the version on which data stands, which the revision by frees.
func (r *scrubRound) keep(data *engine.Iterator, key []byte, rev Revision, by int64) error {
	k := r.keeper
	if k == nil || !k.Wants(key, by) {
		return nil
	}
	row, err := data.ValueAndErr()
	if err != nil {
		return fmt.Errorf("mvcc: scrub: %w", err)
	}
	if r.bytes += int64(len(key) + len(row)); r.bytes > r.most {
		return errTooMuch
	}
	k.Keep(key, rev, row)
	return nil
}

// scrubStep is what a step deletes.
type scrubStep struct {
	batch *engine.Batch
	// rows are those looked at or deleted, versions those deleted, of two rows each, and freed their
	// bytes.
	rows, versions int
	freed          int64
}

// step deletes what the next changes free.
func (r *scrubRound) step(stepRows int) error {
	step := scrubStep{batch: r.store.db.NewBatch()}
	defer func() { _ = step.batch.Close() }()
	to, at := r.to, int64(0)
	for len(r.changes) > 0 {
		c := &r.changes[0]
		// A revision is never cut: a step ends before the next one, but not
		// before it has done one behind the last.
		if step.rows >= stepRows && c.rev.Main != at && c.rev.Main-1 > r.last {
			to = c.rev.Main - 1
			break
		}
		at = c.rev.Main
		if err := r.drop(&step, c.rev.Main); err != nil {
			return err
		}
		step.rows++
		if c.tombstone {
			r.kept = append(r.kept, c)
		}
		if c.older != (Revision{}) {
			if err := r.delete(&step, c.key, c.older, c.size); err != nil {
				return err
			}
		}
		r.changes = r.changes[1:]
	}
	if err := r.drop(&step, to); err != nil {
		return err
	}
	if err := r.store.commitScrub(&step, to); err != nil {
		return fmt.Errorf("mvcc: scrub: %w", err)
	}
	r.last, r.store.resumed = to, true
	r.store.cut.Store(false)
	return nil
}

// drop deletes the tombstones that are kept, if they are of a revision before this.
func (r *scrubRound) drop(step *scrubStep, before int64) error {
	for len(r.kept) > 0 && r.kept[0].rev.Main < before {
		if err := r.delete(step, r.kept[0].key, r.kept[0].rev, 0); err != nil {
			return err
		}
		r.kept = r.kept[1:]
	}
	return nil
}

// delete deletes the two rows of a version of size bytes.
func (r *scrubRound) delete(step *scrubStep, key []byte, rev Revision, size int) error {
	g := r.store.group
	err := step.batch.DeleteSized(g.dataKey(nil, key, rev), uint32(size), nil)
	if err == nil {
		err = step.batch.Delete(g.revsKey(nil, rev), nil)
	}
	if err != nil {
		return fmt.Errorf("mvcc: scrub: %w", err)
	}
	step.freed += versionBytes(key, size)
	step.versions++
	step.rows += 2
	return nil
}

// commitScrub does a step, which deletes what a compaction at revision to frees.
// REQUIRES: scrubbing is held.
func (s *Store) commitScrub(step *scrubStep, to int64) error {
	freed := s.freed + step.freed
	err := step.batch.Set(s.group.metaKey(metaScrubbed), encodeRevision(to), nil)
	if err == nil {
		err = step.batch.Set(s.group.metaKey(metaFreed), encodeRevision(freed), nil)
	}
	if err == nil {
		err = step.batch.Commit(engine.NoSync)
	}
	if err != nil {
		return err
	}
	s.bytes.Add(-step.freed)
	s.freed = freed
	s.tally.scrubbed.Add(int64(step.versions))
	s.scrubbed.Store(to)
	return nil
}
