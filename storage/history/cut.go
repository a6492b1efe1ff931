package history

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Deleting a whole slot is cheap, but would lose too much history if the slot is large, as after a burst of
// writes. Such a slot is cut instead: the versions that were replaced up to some revision are deleted, and the
// newer ones stay.

// isLarge reports whether a slot of n bytes is too large to delete whole. The parameter most is the size limit that
// applies to the slot.
func isLarge(n, most int64) bool { return n > most/4 }

// afterCut returns the target size after a cut. It is well below the limit so that cuts are rare, because a cut
// rewrites all remaining versions of the slot.
func afterCut(most int64) int64 { return most - most/4 }

// cut describes the partial deletion of a slot.
type cut struct {
	slot slot
	// class is the class whose versions are cut, or -1 for all classes.
	class int
	// keep is the approximate number of bytes to keep on disk.
	keep int64
}

// bounds returns the engine's key ranges of the versions that the cut covers.
func (c *cut) bounds(a *Store) (all []engine.Range) {
	for at, p := range a.classes.pieces {
		if c.class >= 0 && p.class != c.class {
			continue
		}
		lower, upper := a.pieceBounds(c.slot, at)
		if n := len(all); n > 0 && bytes.Equal(all[n-1].Upper, lower) {
			all[n-1].Upper = upper
		} else {
			all = append(all, engine.Range{Lower: lower, Upper: upper})
		}
	}
	return all
}

// cut deletes the oldest versions of a slot. ok is false if the slot cannot be cut, for example for lack of
// disk space.
func (a *Store) cut(ctx context.Context, c *cut) (ok bool, err error) {
	sizes, disk, all := sizes{of: map[int64]int64{}}, int64(0), c.bounds(a)
	err = a.do(func() error {
		for _, r := range all {
			n, err := a.db.EstimateDiskUsage(r.Lower, r.Upper)
			if err != nil {
				return err
			}
			disk += int64(n)
		}
		return nil
	})
	for _, r := range all {
		if err == nil {
			err = a.replaced(ctx, r, func(row *replacedRow) error {
				sizes.add(row.by, row.size)
				return nil
			})
		}
	}
	if err != nil {
		return false, err
	}
	// A cut needs free disk space, because it rewrites the remaining versions before it frees anything.
	left, _, known, err := engine.SpaceLeft(a.cfg.FS, a.cfg.Dir)
	if err != nil || known && int64(left) < leastSpace+disk {
		return false, err
	}
	rev := sizes.upTo(1 - float64(c.keep)/float64(max(disk, 1)))
	if rev > a.cfg.Closed() {
		return false, errBehind
	}
	since, err := a.latestTimeUpTo(rev)
	if err != nil || rev == 0 || since.IsZero() {
		return false, err
	}
	if err := a.noteCut(c, rev, since); err != nil {
		return false, err
	}
	a.cfg.Logger.Debug("deleting a part of the history", "from", c.slot.begin(), "up_to_revision", rev)
	defer func() {
		a.cfg.Logger.Debug("deleted a part of the history", "from", c.slot.begin(), "error", err)
	}()
	for _, r := range all {
		if err := a.deleteReplaced(ctx, r, rev); err != nil {
			return false, err
		}
		// Only an LSM compaction frees the space.
		if err := a.do(func() error { return a.db.Compact(ctx, r.Lower, r.Upper, false) }); err != nil {
			return false, err
		}
	}
	return true, nil
}

// noteCut records that versions replaced up to rev may be missing. The parameter until is an upper bound on the time at
// which rev was written.
func (a *Store) noteCut(c *cut, rev int64, until time.Time) error {
	return a.do(func() error {
		a.writing.Lock()
		defer a.writing.Unlock()
		return a.note(c.slot, until, func(class int) bool { return c.class < 0 || class == c.class }, rev)
	})
}

// deleteReplaced deletes the versions that were replaced at or before rev. It deletes the newest such version of each
// key last, because that version may be a tombstone. If the tombstone were deleted first and the member then crashed,
// the older versions would make the key seem to exist.
func (a *Store) deleteReplaced(ctx context.Context, in engine.Range, rev int64) error {
	var keys [][]byte
	var newest replacedRow
	deleteAll := func() error {
		return a.do(func() error {
			batch := a.db.NewBatch()
			defer func() { _ = batch.Close() }()
			for _, key := range keys {
				if err := batch.Delete(key, nil); err != nil {
					return err
				}
			}
			return batch.Commit(engine.NoSync)
		})
	}
	err := a.replaced(ctx, in, func(row *replacedRow) error {
		if row.by > rev {
			return nil
		}
		goes := row.key
		if !row.sameUser(&newest) {
			goes, newest = newest.key, *row
		}
		if goes == nil {
			return nil
		}
		if keys = append(keys, goes); len(keys) < rowsPerRead {
			return nil
		}
		err := deleteAll()
		keys = nil
		return err
	})
	if err == nil && newest.key != nil {
		keys = append(keys, newest.key)
	}
	return errors.Join(err, deleteAll())
}

// replacedRow is a stored version and the revision that replaced it.
type replacedRow struct {
	key  []byte // the engine key
	size int64
	rev  mvcc.Revision
	// by is the revision that replaced the version, or an upper bound on that revision. For a tombstone it is
	// the tombstone's own revision.
	by int64
}

// user returns the user key.
func (r *replacedRow) user() ([]byte, error) {
	prefix, _, _, err := engine.SplitVersion(r.key)
	if err != nil || len(prefix) < slotPrefixLen {
		return nil, errors.Join(errBadRow, err)
	}
	return prefix[slotPrefixLen:], nil
}

// sameUser reports whether r and other are versions of the same user key.
func (r *replacedRow) sameUser(other *replacedRow) bool {
	key, err := r.user()
	before, otherErr := other.user()
	return err == nil && otherErr == nil && bytes.Equal(key, before)
}

// rowsPerRead is how many rows are read at once.
const rowsPerRead = 1 << 12

// replaced calls fn for each version in a key range, which must lie within one slot.
func (a *Store) replaced(ctx context.Context, in engine.Range, fn func(*replacedRow) error) error {
	var last replacedRow // the last row of the previous batch
	for next := in.Lower; len(next) > 0; {
		var rows []replacedRow
		err := a.do(func() (err error) {
			rows, next, err = a.rows(next, in.Upper)
			return err
		})
		if err != nil {
			return err
		}
		// Read the state outside a.do, because a function passed to a.do may still be running after a.do returns.
		if err := a.findReplacing(&last, rows); err != nil {
			return err
		}
		for i := range rows {
			if err := fn(&rows[i]); err != nil {
				return err
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if len(rows) > 0 {
			last = rows[len(rows)-1]
		}
	}
	return nil
}

// rows reads a batch of rows. It sets replacedRow.by only for tombstones. The result next is the first key of the next
// batch, or nil at the end.
func (a *Store) rows(lower, upper []byte) (rows []replacedRow, next []byte, err error) {
	it, err := a.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		key := bytes.Clone(it.Key())
		if len(rows) == rowsPerRead {
			return rows, key, nil
		}
		_, main, sub, err := engine.SplitVersion(key)
		if err != nil {
			return nil, nil, errors.Join(errBadRow, err)
		}
		value := it.LazyValue()
		row := replacedRow{key: key, size: int64(len(key) + value.Len()), rev: mvcc.Revision{Main: main, Sub: sub}}
		if value.Len() == 0 {
			row.by = main
		}
		rows = append(rows, row)
	}
	return rows, nil, it.Error()
}

// findReplacing sets replacedRow.by in each row. The parameter last is the row that precedes rows[0].
func (a *Store) findReplacing(last *replacedRow, rows []replacedRow) error {
	var newest []mvcc.KeyRevision
	var of []*replacedRow
	var before []byte
	if last.key != nil {
		before, _ = last.user()
	}
	for i := range rows {
		row := &rows[i]
		key, err := row.user()
		if err != nil {
			return err
		}
		switch {
		case row.by > 0:
		case bytes.Equal(key, before):
			row.by = last.rev.Main
		default:
			// The replacing version is in the state or in a later slot. If it is in a later slot, the state has an even
			// newer version, whose revision serves as an upper bound on the replacing revision.
			newest, of = append(newest, mvcc.KeyRevision{Key: key, Rev: row.rev}), append(of, row)
		}
		last, before = row, key
	}
	for _, s := range a.stores {
		if err := s.Newer(newest); err != nil {
			return err
		}
	}
	for i, row := range of {
		if row.by = newest[i].Newer; row.by == 0 {
			row.by = math.MaxInt64
		}
	}
	return nil
}

// latestTimeUpTo returns the latest time that is recorded for any revision <= rev, or the zero time if it is unknown.
func (a *Store) latestTimeUpTo(rev int64) (t time.Time, err error) {
	for _, s := range a.stores {
		last, ok, err := s.MomentOf(rev)
		if err != nil {
			return t, err
		}
		if !ok {
			continue
		}
		// Clocks can go back, so an earlier revision may have a later time.
		from, _, err := s.MomentAfter(last.Time.Add(-slack))
		if err != nil {
			return t, err
		}
		for next := from.Revision; next <= rev; {
			all, err := s.Moments(next, momentsPerRead)
			if err != nil {
				return t, err
			}
			for _, m := range all {
				if m.Revision <= rev && m.Time.After(t) {
					t = m.Time
				}
			}
			if len(all) < momentsPerRead {
				break
			}
			next = all[len(all)-1].Revision + 1
		}
	}
	return t, nil
}

// sizes is a histogram of the bytes of versions, bucketed by the revision that replaced them. It widens its
// buckets when their number exceeds mostSizes.
type sizes struct {
	of map[int64]int64 // bytes per bucket, keyed by revision >> shift
	// The field later counts the bytes of the versions whose replacing revision is unknown. The field all counts the
	// bytes of all versions.
	later, all int64
	// last is the greatest known replacing revision.
	last  int64
	shift int
}

const mostSizes = 1 << 14

func (s *sizes) add(rev, size int64) {
	s.all += size
	if rev == math.MaxInt64 {
		s.later += size
		return
	}
	s.last = max(s.last, rev)
	if s.of[rev>>s.shift] += size; len(s.of) <= mostSizes {
		return
	}
	s.shift++
	coarse := make(map[int64]int64, len(s.of)/2)
	for at, n := range s.of {
		coarse[at>>1] += n
	}
	s.of = coarse
}

// upTo returns the revision at which to cut: the versions that were replaced up to it make up the given fraction of all
// bytes. It returns 0 if the versions with a known replacing revision make up less than that fraction, or if the cut
// would leave no bytes.
func (s *sizes) upTo(part float64) int64 {
	sum, needed := int64(0), int64(part*float64(s.all))
	for _, at := range slices.Sorted(maps.Keys(s.of)) {
		if sum += s.of[at]; sum == s.all {
			break
		}
		if sum >= needed {
			return min((at+1)<<s.shift-1, s.last)
		}
	}
	return 0
}
