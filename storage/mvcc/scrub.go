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

// ScrubPending reports whether Scrub has work left from a compaction.
func (s *Store) ScrubPending() bool { return s.Scrubbed() < s.compacted.Load() || s.cut.Load() }

// HasScrubbed reports whether Scrub has finished revision rev, or has no work left.
func (s *Store) HasScrubbed(rev int64) bool {
	done := s.Scrubbed()
	if s.cut.Load() {
		done--
	}
	return done >= rev || !s.ScrubPending()
}

// Scrubbed returns the revision up to which Scrub has run. Versions below it may be missing.
func (s *Store) Scrubbed() int64 { return s.scrubbed.Load() }

// Scrub deletes the versions that compactions have freed. It walks the changes between the last compaction and this
// one, and deletes the version that each replaced. So its cost grows with the number of changes, not of keys.
//
// A round finds the replaced versions of many changes, and deletes them in steps of about stepRows rows.
// Between steps Scrub calls pause, which may block. If pause returns false, Scrub returns, and the next call
// resumes the work. Scrub also stops before a pending BulkDelete (see FinishDeletes). Only one goroutine may
// scrub.
func (s *Store) Scrub(stepRows int, pause func() bool) error {
	return s.ScrubTo(math.MaxInt64, stepRows, pause)
}

// ScrubTo is like Scrub, but stops at revision rev.
func (s *Store) ScrubTo(rev int64, stepRows int, pause func() bool) error {
	for limit := s.scrubLimit(rev); s.Scrubbed() < limit || s.Scrubbed() == limit && s.cut.Load(); limit = s.scrubLimit(rev) {
		if goOn, err := s.scrubSome(rev, stepRows, pause); err != nil || !goOn {
			return err
		}
	}
	return nil
}

// scrubLimit returns the revision up to which Scrub may run. Scrub needs tombstones, so it stops before a pending
// BulkDelete (bulk.go).
func (s *Store) scrubLimit(to int64) int64 {
	to = min(to, s.compacted.Load())
	if l := s.pending(); len(l) > 0 {
		to = min(to, l[0].Rev.Main-1)
	}
	return to
}

// roundSteps limits the number of steps in a round. Larger rounds find the replaced versions faster, because more of
// these versions lie in the same blocks.
const roundSteps = 32

// scrubSome runs one round: it finds the replaced versions, passes them to the Keeper if there is one, and deletes
// them.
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
		return true, nil // An ingest has replaced the rows.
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

// scrubRound scrubs a range of revisions in steps. After each step the state looks as if it had been
// compacted at the step's last revision, so a reopened store can be read from that revision on (doc.go,
// invariant 4).
type scrubRound struct {
	store *Store
	// keeper receives the versions before they are deleted. It may be nil.
	keeper Keeper
	// from is the revision at which the previous round or compaction ended. to is the last revision of this round.
	from, to int64
	// done is the argument for Keeper.Kept: after lookAll, the Keeper has received all versions up to this revision.
	done int64
	// changes holds the changes that remain to be scrubbed, in revision order. It includes the changes at
	// r.from, because the previous round kept their tombstones.
	changes []scrubChange
	// long is set if a revision has too many changes for a round. scrubLong handles it.
	long bool
	// last is the last revision that is completely scrubbed.
	last int64
	// looked counts the examined changes.
	looked int
	// bytes counts the bytes passed to the Keeper. The field most is the limit for that count.
	bytes, most int64
	// kept holds the tombstones of the latest scrubbed revision. They are deleted once a step moves past that
	// revision.
	kept []*scrubChange
}

// scrubChange is a change and the version that it frees.
type scrubChange struct {
	key []byte
	rev Revision
	// older is the revision of the version that the change replaced, and size is the size of that version. The field
	// older is zero if the change replaced nothing, or if it replaced a tombstone that this round deletes as a separate
	// change.
	older Revision
	size  int
	// tombstone is set if the change is a deletion, whose row is deleted too.
	tombstone bool
}

// prepare lists the next changes, and finds the versions that they free. The parameter most is the approximate limit on
// the number of changes.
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

// errTooMuch means that the replaced versions exceed the Keeper's limit.
var errTooMuch = errors.New("mvcc: the compacted versions of one scrub round exceed the history's size limit for a round")

// bounded calls fn, which lists and examines about the given number of changes. If the replaced versions exceed
// the Keeper's limit, bounded retries with a smaller number.
func (r *scrubRound) bounded(most int, fn func(most int) error) error {
	if r.keeper == nil {
		return fn(most)
	}
	s, bytes := r.store, r.keeper.Most()
	for n := most; ; {
		// Assume that the versions are as large as in the previous round.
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

// lookAll finds the replaced versions in the given iterator's view, and passes them to the Keeper.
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

// list reads the round's changes. It never splits a revision, and includes at least one revision after r.last.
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

// looksPerYield is the number of lookups between two yields of the processor.
const looksPerYield = 16

// look finds the versions that the changes have replaced, and passes those that the Keeper wants to it. It
// visits the changes in the order of the 'k' table, by key and newest first, so that the iterator only moves
// forward.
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
		// The previous lookup often leaves the iterator on this version, which saves the seek.
		if !ok || !bytes.Equal(data.Key(), seek) {
			if ok = data.SeekPrefixGE(seek); !ok || !bytes.Equal(data.Key(), seek) {
				if err := data.Error(); err != nil {
					return fmt.Errorf("mvcc: scrub: %w", err)
				}
				continue // The state is damaged. A read of this revision reports it.
			}
		}
		// If a revision changed a key several times, all but the last version are deleted as replaced versions.
		isLast := i == 0 || byKey[i-1].rev.Main != c.rev.Main || !bytes.Equal(byKey[i-1].key, c.key)
		if v := data.LazyValue(); v.Len() == 0 && isLast {
			c.tombstone = true
			if c.rev.Main < r.to {
				if err := r.keep(data, c.key, c.rev, c.rev.Main+1); err != nil {
					return err
				}
			}
		}
		// The next row is the version that c replaced, if there is one. No older versions need a visit: earlier rounds
		// left at most one version of the key from before this round's changes.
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

// keep passes the iterator's current version to the Keeper. The argument "by" is the revision that frees the version.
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

// scrubStep is one batch of deletions.
type scrubStep struct {
	batch *engine.Batch
	// rows counts the examined and deleted rows. versions counts the deleted versions, which have two rows
	// each. freed is their total size in bytes.
	rows, versions int
	freed          int64
}

// step takes the next few changes from r.changes, and deletes the versions that they free.
func (r *scrubRound) step(stepRows int) error {
	step := scrubStep{batch: r.store.db.NewBatch()}
	defer func() { _ = step.batch.Close() }()
	to, at := r.to, int64(0)
	for len(r.changes) > 0 {
		c := &r.changes[0]
		// A step ends only between two revisions, and only after it has finished at least one revision.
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

// drop deletes the tombstones in r.kept that are older than the given revision.
func (r *scrubRound) drop(step *scrubStep, before int64) error {
	for len(r.kept) > 0 && r.kept[0].rev.Main < before {
		if err := r.delete(step, r.kept[0].key, r.kept[0].rev, 0); err != nil {
			return err
		}
		r.kept = r.kept[1:]
	}
	return nil
}

// delete deletes the 'k' row and the 'r' row of a version. size is the size of the 'k' row's value.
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

// commitScrub commits a step, and records the given revision as scrubbed.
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
