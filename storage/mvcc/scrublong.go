package mvcc

import (
	"bytes"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A revision may have deleted ten million keys, which is too many to scrub in one batch. Such a revision is
// scrubbed in many steps. Each step leaves a state that is valid for a compaction at that revision, so the
// first step already records the revision as scrubbed. To finish the work after a crash, the first scrub after
// Open starts one revision early.

// scrubFrom returns the revision at which the next scrub starts. REQUIRES: scrubbing is held.
func (s *Store) scrubFrom() int64 {
	from := s.scrubbed.Load()
	if !s.resumed || s.cut.Load() {
		from = max(from-1, 0)
	}
	return from
}

// cutLong ends the round before the given revision, which has too many changes for one round. If that leaves the round
// nothing to do, it sets r.long, so that scrubLong handles the revision.
func (r *scrubRound) cutLong(main int64) {
	if r.long = main-1 <= r.last; r.long {
		r.changes = nil
		return
	}
	r.to = main - 1
	for n := len(r.changes); n > 0 && r.changes[n-1].rev.Main == main; n-- {
		r.changes = r.changes[:n-1]
	}
}

// scrubLong scrubs the single revision from+1. It passes all freed versions to the Keeper before it deletes any, so
// that the history never has a gap. It returns early if an ingest has replaced the rows, that is, if s.replaced no
// longer has the given value.
func (s *Store) scrubLong(from, replaced int64, stepRows int, pause func() bool) (goOn bool, err error) {
	keepers := []Keeper{s.keeper, nil}
	if s.keeper == nil {
		keepers = keepers[1:]
	}
	for _, k := range keepers {
		next := s.group.revsKey(nil, Revision{Main: from})
		for len(next) > 0 {
			r := scrubRound{store: s, keeper: k, from: from, to: from + 1}
			if next, err = r.part(next, roundSteps*stepRows); err != nil {
				return false, err
			}
			for isLast := len(next) == 0; ; {
				goOn, err = r.stepOfLong(replaced, stepRows, isLast)
				if err != nil {
					return false, fmt.Errorf("mvcc: scrub: %w", err)
				}
				if !goOn {
					return true, nil // An ingest has replaced the rows, so the scrub starts over.
				}
				if !pause() {
					return false, nil
				}
				if len(r.changes) == 0 {
					break
				}
			}
		}
	}
	return true, nil
}

// part reads a limited number of changes, starting at the given key of the revision index, and finds the versions that
// they replaced. It returns the index key at which to continue, or nil at the end.
func (r *scrubRound) part(first []byte, most int) (next []byte, err error) {
	s := r.store
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: first, UpperBound: s.group.revsKey(nil, Revision{Main: r.to + 1})})
	if err != nil {
		return nil, fmt.Errorf("mvcc: scrub: %w", err)
	}
	defer func() { _ = it.Close() }()
	err = r.bounded(most, func(most int) (err error) {
		if next, err = r.listPart(it, most); err != nil {
			return err
		}
		if r.done = r.from; len(next) == 0 {
			r.done = r.to
		}
		return r.lookAll(it)
	})
	return next, err
}

// listPart reads at most the given number of changes. It returns the index key at which to continue, or nil at the end.
func (r *scrubRound) listPart(it *engine.Iterator, most int) (next []byte, err error) {
	for ok := it.First(); ok; ok = it.Next() {
		if len(r.changes) == most {
			next = bytes.Clone(it.Key())
			break
		}
		rev, err := splitRevsKey(it.Key())
		if err != nil {
			return nil, err
		}
		key, err := it.ValueAndErr()
		if err != nil {
			return nil, fmt.Errorf("mvcc: scrub: %w", err)
		}
		r.changes = append(r.changes, scrubChange{key: bytes.Clone(key), rev: rev})
	}
	if err := it.Error(); err != nil {
		return nil, fmt.Errorf("mvcc: scrub: %w", err)
	}
	return next, nil
}

// stepOfLong takes the next few changes from r.changes, and deletes the versions that they free. If r.keeper is set, it
// deletes nothing, because that pass of scrubLong only hands the versions to the Keeper. It returns false if an ingest
// has replaced the rows.
func (r *scrubRound) stepOfLong(replaced int64, stepRows int, isLast bool) (bool, error) {
	s := r.store
	s.scrubbing.Lock()
	defer s.scrubbing.Unlock()
	if s.replaced.Load() != replaced {
		return false, nil
	}
	if r.keeper != nil {
		r.changes = nil
		return true, nil
	}
	step := scrubStep{batch: s.db.NewBatch()}
	defer func() { _ = step.batch.Close() }()
	for len(r.changes) > 0 && step.rows < stepRows {
		c := &r.changes[0]
		step.rows++
		var err error
		if c.tombstone && c.rev.Main < r.to {
			err = r.delete(&step, c.key, c.rev, 0)
		}
		if err == nil && c.older != (Revision{}) {
			err = r.delete(&step, c.key, c.older, c.size)
		}
		if err != nil {
			return false, err
		}
		r.changes = r.changes[1:]
	}
	if !isLast || len(r.changes) > 0 {
		s.cut.Store(true) // The revision is recorded as scrubbed, but is not finished.
		return true, s.commitScrub(&step, r.to)
	}
	if err := s.commitScrub(&step, r.to); err != nil {
		return false, err
	}
	s.cut.Store(false)
	s.resumed = true
	return true, nil
}
