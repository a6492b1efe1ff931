package mvcc

import (
	"bytes"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// ScrubPending reports whether [Store.Scrub] still has to delete versions that a compaction has freed.
func (s *Store) ScrubPending() bool {
	return s.Scrubbed() < s.compacted.Load() || s.partlyScrubbed.Load()
}

// HasScrubbed reports whether [Store.Scrub] has deleted the compacted versions up to revision rev. It also returns true
// if Scrub has nothing left to delete.
func (s *Store) HasScrubbed(rev int64) bool {
	done := s.Scrubbed()
	if s.partlyScrubbed.Load() {
		done--
	}
	return done >= rev || !s.ScrubPending()
}

// Scrubbed returns the revision up to which [Store.Scrub] has deleted compacted versions. A read below that revision
// could miss versions.
func (s *Store) Scrubbed() int64 { return s.scrubbed.Load() }

// CompleteFrom returns the oldest revision whose data [Store.Scrub] has left intact. To verify that a read at rev
// missed nothing, check after the read that rev >= CompleteFrom().
func (s *Store) CompleteFrom() int64 { return max(s.scrubbed.Load(), s.scrubStartedRev.Load()) }

// Scrub deletes the versions that compactions have freed. It works through the changes in revision order, and does not
// visit unchanged keys. It stops early if it reaches an unfinished [BulkDelete]. Only one goroutine may call it.
//
// Scrub works in steps, and stepRows is the approximate number of rows per step. After each step, Scrub calls the pause
// function. That function may block to slow Scrub down, or return false to stop it. The next Scrub continues from
// there.
func (s *Store) Scrub(stepRows int, pause func() bool) error {
	return s.ScrubTo(math.MaxInt64, stepRows, pause)
}

// ScrubTo is like Scrub, but stops at revision rev.
func (s *Store) ScrubTo(rev int64, stepRows int, pause func() bool) error {
	for limit := s.scrubLimit(rev); s.Scrubbed() < limit || (s.Scrubbed() == limit && s.partlyScrubbed.Load()); limit = s.scrubLimit(rev) {
		if proceed, err := s.scrubSome(rev, stepRows, pause); err != nil || !proceed {
			return err
		}
	}
	return nil
}

// scrubLimit returns the revision up to which Scrub may run. Scrub must stop before any BulkDelete whose tombstones are
// not all written.
func (s *Store) scrubLimit(to int64) int64 {
	to = min(to, s.compacted.Load())
	if l := s.pending(); len(l) > 0 {
		to = min(to, l[0].Rev.Main-1)
	}
	return to
}

// roundSteps is roughly how many batches of deletions Scrub prepares at once. Preparing many together is faster,
// because the lookups of neighbouring keys share Pebble blocks.
const roundSteps = 32

// scrubSome deletes the compacted versions in the next range of revisions.
func (s *Store) scrubSome(to int64, stepRows int, pause func() bool) (proceed bool, err error) {
	s.scrubMu.Lock()
	locked := true
	defer func() {
		if locked {
			s.scrubMu.Unlock()
		}
	}()
	from := s.scrubFrom()
	last := s.Scrubbed()
	target := s.scrubLimit(to)
	if from >= target {
		return true, nil // A snapshot has replaced the store's rows, and left no compacted versions to delete.
	}
	if s.partlyScrubbed.Load() {
		last = from
	}
	r := scrubRound{store: s, keeper: s.keeper, from: from, to: target, last: last}
	if err := r.prepare(roundSteps * stepRows); err != nil {
		return false, err
	}
	if r.tooLong {
		ingestsAtStart := s.ingestCount.Load()
		s.scrubMu.Unlock()
		locked = false
		return s.scrubLong(from, ingestsAtStart, stepRows, pause)
	}
	for ingestsAtStart := s.ingestCount.Load(); r.last < r.to && s.ingestCount.Load() == ingestsAtStart; {
		if err := r.step(stepRows); err != nil {
			return false, err
		}
		s.scrubMu.Unlock()
		locked = false
		if !pause() {
			return false, nil
		}
		s.scrubMu.Lock()
		locked = true
	}
	return true, nil
}

// scrubRound deletes the compacted versions in one range of revisions, in several steps.
//
// A step that ends at revision N must keep the tombstones at N. If the member restarts after that step, the member
// treats N as the compacted revision for a while. A watch can then start at N, and must see the deletions at N (doc.go,
// invariant 4).
type scrubRound struct {
	store *Store
	// keeper receives the versions before they are deleted. It may be nil.
	keeper Keeper
	// The round scrubs the revisions in (from, to].
	from, to int64
	// keptUpTo is the revision to report to the keeper at the end of the round. By then the keeper has received all
	// compacted versions up to this revision.
	keptUpTo int64
	// changes holds the puts and deletes that remain to be processed, in revision order.
	changes []scrubChange
	// tooLong is set if a single revision has too many changes to scrub at once.
	tooLong bool
	// last is the revision up to which all compacted versions have been deleted so far.
	last int64
	// numExamined is the number of changes examined so far.
	numExamined atomic.Int64
	// keptBytes is the total size of the versions copied to the history.
	keptBytes atomic.Int64
	// maxBytes limits keptBytes.
	maxBytes int64
	// tombstones holds the tombstones of the most recently scrubbed revision. A watch that starts at that revision
	// needs them, so they are deleted only when the scrub moves on.
	tombstones []*scrubChange
}

// scrubChange describes a change to a key. It also identifies the key's previous version, which the scrub can delete.
type scrubChange struct {
	key []byte
	rev Revision
	// replacedRev is the revision of the key's previous version, which is to be deleted. It is zero if there is no
	// previous version, or if another scrubChange already deletes that version.
	replacedRev Revision
	// size is the size of the replaced version.
	size int
	// tombstone is set if the change is a deletion. Scrub then removes the tombstone as well as the replaced version.
	tombstone bool
}

// prepare finds the versions that this round will delete. It reads changes from revision r.from onward, and looks up
// the version that each change replaced. The limit on the number of changes is approximate.
func (r *scrubRound) prepare(limit int) (err error) {
	s := r.store
	it, err := s.db.NewIter(&engine.IterOptions{
		// Include revision r.from, because the previous round left that revision's tombstones in place.
		LowerBound: s.group.revsKey(nil, Revision{Main: r.from}),
		UpperBound: s.group.revsKey(nil, Revision{Main: r.to + 1}),
	})
	if err != nil {
		return fmt.Errorf("mvcc: cannot delete compacted versions: %w", err)
	}
	defer func() { _ = it.Close() }()
	to := r.to
	return r.withinKeeperLimit(limit, func(limit int) error {
		r.to = to
		if err := r.list(it, limit); err != nil || r.tooLong {
			return err
		}
		return r.findAllReplaced(it)
	})
}

// findAllReplaced looks up the replaced version for each change in the round. It uses the given iterator's read view.
// If r.keeper is set, findAllReplaced offers the replaced versions to the keeper.
func (r *scrubRound) findAllReplaced(it *engine.Iterator) error {
	if r.keeper == nil {
		return r.findReplaced(it, r.changes)
	}
	r.keeper.BeginRound(r.from, r.to)
	for rest := r.changes; len(rest) > 0; {
		last := r.keeper.BatchEnd(rest[0].rev.Main)
		n := 1
		for n < len(rest) && rest[n].rev.Main <= last {
			n++
		}
		if err := r.findReplaced(it, rest[:n]); err != nil {
			return err
		}
		rest = rest[n:]
	}
	r.keeper.EndRound(r.keptUpTo)
	return nil
}

// list fills r.changes from the revision index. It never splits a revision, so the limit on changes is approximate.
func (r *scrubRound) list(it *engine.Iterator, limit int) error {
	for ok := it.First(); ok; ok = it.Next() {
		rev, err := splitRevsKey(it.Key())
		if err != nil {
			return err
		}
		if n := len(r.changes); n >= limit && rev.Main != r.changes[n-1].rev.Main && rev.Main-1 > r.last {
			r.to = rev.Main - 1
			break
		} else if n >= 2*limit {
			r.stopBefore(rev.Main)
			break
		}
		key, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("mvcc: cannot list the compacted versions to remove: %w", err)
		}
		r.changes = append(r.changes, scrubChange{key: bytes.Clone(key), rev: rev})
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: cannot list the compacted versions to remove: %w", err)
	}
	r.keptUpTo = r.to
	return nil
}

// scrubStep holds one batch of deletions for [Store.Scrub], with its counters.
type scrubStep struct {
	batch *engine.Batch
	// rows counts the rows that were examined or deleted.
	rows int
	// versions counts the deleted versions. Each has two rows: its data, and its entry in the revision index.
	versions int
	// freed is the total size of the deleted versions, in bytes.
	freed int64
}

// step takes the next few changes from r.changes, and deletes the older versions that those changes replaced.
func (r *scrubRound) step(stepRows int) error {
	step := scrubStep{batch: r.store.db.NewBatch()}
	defer func() { _ = step.batch.Close() }()
	to := r.to
	at := int64(0)
	for len(r.changes) > 0 {
		c := &r.changes[0]
		// Stop when the batch is full. Progress is saved as a revision number, so stop only between two revisions, and
		// only after completing at least one new revision.
		if step.rows >= stepRows && c.rev.Main != at && c.rev.Main-1 > r.last {
			to = c.rev.Main - 1
			break
		}
		at = c.rev.Main
		if err := r.dropTombstones(&step, c.rev.Main); err != nil {
			return err
		}
		step.rows++
		if c.tombstone {
			r.tombstones = append(r.tombstones, c)
		}
		if c.replacedRev != (Revision{}) {
			if err := r.delete(&step, c.key, c.replacedRev, c.size); err != nil {
				return err
			}
		}
		r.changes = r.changes[1:]
	}
	if err := r.dropTombstones(&step, to); err != nil {
		return err
	}
	if err := r.store.commitScrub(&step, to); err != nil {
		return fmt.Errorf("mvcc: cannot delete compacted versions: %w", err)
	}
	r.last = to
	r.store.scrubResumed = true
	r.store.partlyScrubbed.Store(false)
	return nil
}

// dropTombstones deletes the tombstones in r.tombstones that are older than rev.
func (r *scrubRound) dropTombstones(step *scrubStep, rev int64) error {
	for len(r.tombstones) > 0 && r.tombstones[0].rev.Main < rev {
		if err := r.delete(step, r.tombstones[0].key, r.tombstones[0].rev, 0); err != nil {
			return err
		}
		r.tombstones = r.tombstones[1:]
	}
	return nil
}

// delete deletes a version's data row and index row. size is the length of the data row's value.
func (r *scrubRound) delete(step *scrubStep, key []byte, rev Revision, size int) error {
	g := r.store.group
	err := step.batch.DeleteSized(g.dataKey(nil, key, rev), uint32(size), nil)
	if err == nil {
		err = step.batch.Delete(g.revsKey(nil, rev), nil)
	}
	if err != nil {
		return fmt.Errorf("mvcc: cannot delete a compacted version of a key: %w", err)
	}
	step.freed += versionBytes(key, size)
	step.versions++
	step.rows += 2
	return nil
}

// commitScrub commits a batch that deletes compacted versions. It also stores the given revision as Scrub's progress.
// REQUIRES: s.scrubMu is held.
func (s *Store) commitScrub(step *scrubStep, to int64) error {
	if invariants.Enabled {
		invariants.Assertf(to <= s.Compacted(), "mvcc: scrubbing up to revision %d, where reads are still allowed", to)
	}
	s.scrubStartedRev.Store(to)
	freed := s.freed + step.freed
	err := step.batch.Set(s.group.metaKey(metaScrubbed), encodeRevision(to), nil)
	if err == nil {
		err = step.batch.Set(s.group.metaKey(metaFreed), encodeRevision(freed), nil)
	}
	if err == nil {
		err = s.db.Commit(step.batch)
	}
	if err != nil {
		return err
	}
	s.bytes.Add(-step.freed)
	s.freed = freed
	s.stats.scrubbed.Add(int64(step.versions))
	s.scrubbed.Store(to)
	return nil
}
