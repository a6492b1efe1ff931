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

// The history normally frees space by deleting a whole ten-minute slot, which is cheap. But after a burst of writes,
// one slot can hold much of the history. Such a slot is "cut" instead: it loses only the versions that were obsolete at
// a cutoff revision.

// isLarge reports whether a [slot] holds too much of the history to be deleted whole.
func isLarge(slotBytes, maxBytes int64) bool { return slotBytes > maxBytes/4 }

// cutTarget returns the size to which a [cut] shrinks the history. It is well below maxBytes, because cuts are
// expensive and should be rare.
func cutTarget(maxBytes int64) int64 { return maxBytes - maxBytes/4 }

// cut describes the deletion of the oldest versions in a [slot].
type cut struct {
	slot slot
	// class restricts the cut to one [class]. It is -1 for all keys.
	class int
	// keep is about how many bytes on disk should remain of the versions in this slot and class.
	keep int64
}

// bounds returns the ranges of Pebble keys that c applies to.
func (c *cut) bounds(st *Store) (all []engine.Range) {
	for at, p := range st.classes.ranges {
		if c.class >= 0 && p.class != c.class {
			continue
		}
		lower, upper := st.rangeBounds(c.slot, at)
		if n := len(all); n > 0 && bytes.Equal(all[n-1].Upper, lower) {
			all[n-1].Upper = upper
		} else {
			all = append(all, engine.Range{Lower: lower, Upper: upper})
		}
	}
	return all
}

// cut carries out c. It returns false and no error if it has to skip c, for example for lack of disk space.
func (st *Store) cut(ctx context.Context, c *cut) (ok bool, err error) {
	sizes, disk, all := sizes{of: map[int64]int64{}}, int64(0), c.bounds(st)
	err = st.do(func() error {
		for _, r := range all {
			n, err := st.db.EstimateDiskUsage(r.Lower, r.Upper)
			if err != nil {
				return err
			}
			disk += int64(n)
		}
		return nil
	})
	for _, r := range all {
		if err == nil {
			err = st.forEachRow(ctx, r, func(row *replacedRow) error {
				sizes.add(row.replacedBy, row.size)
				return nil
			})
		}
	}
	if err != nil {
		return false, err
	}
	// The deletion needs free disk space, because it rewrites the remaining versions before it frees anything.
	if !st.hasSpace(uint64(disk)) {
		return false, nil
	}
	rev := sizes.cutRevision(1 - float64(c.keep)/float64(max(disk, 1)))
	if rev > st.cfg.Closed() {
		return false, errBehind
	}
	since, err := st.latestTimeUpTo(rev)
	if err != nil || rev == 0 || since.IsZero() {
		return false, err
	}
	if err := st.noteCut(c, rev, since); err != nil {
		return false, err
	}
	st.cfg.Logger.Debug("deleting old key versions from the history", "from", c.slot.begin(), "up_to_revision", rev)
	defer func() {
		st.cfg.Logger.Debug("finished an attempt to delete old key versions", "from", c.slot.begin(), "error", err)
	}()
	for _, r := range all {
		if err := st.deleteReplaced(ctx, r, rev); err != nil {
			return false, err
		}
		// Deleting rows frees no disk space until an LSM compaction runs, so force one.
		if err := st.do(func() error { return st.db.Compact(ctx, r.Lower, r.Upper, false) }); err != nil {
			return false, err
		}
	}
	return true, nil
}

// noteCut records that the history is complete only from revTime on. Call it before c deletes any versions.
//
// REQUIRES: revTime is at or after the time of rev, the cutoff revision.
func (st *Store) noteCut(c *cut, rev int64, revTime time.Time) error {
	return st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		return st.noteMissing(c.slot, revTime, func(class int) bool { return c.class < 0 || class == c.class }, rev)
	})
}

// deleteReplaced deletes the versions in the given row range that were overwritten or deleted at or before rev.
func (st *Store) deleteReplaced(ctx context.Context, in engine.Range, rev int64) error {
	var keys [][]byte
	var newest replacedRow
	deleteAll := func() error {
		return st.do(func() error {
			batch := st.db.NewBatch()
			defer func() { _ = batch.Close() }()
			for _, key := range keys {
				if err := batch.Delete(key, nil); err != nil {
					return err
				}
			}
			return batch.Commit(engine.NoSync)
		})
	}
	err := st.forEachRow(ctx, in, func(row *replacedRow) error {
		if row.replacedBy > rev {
			return nil
		}
		// Delete a key's newest row last. If a tombstone went first, a crash could bring the key back.
		goes := row.key
		if !row.sameUserKey(&newest) {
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
	// replacedBy is the revision at which the version became obsolete. It can be too high (see findReplacing).
	replacedBy int64
}

// userKey returns the row's key as clients see it. It strips the [slot] prefix and the version suffix from r.key.
func (r *replacedRow) userKey() ([]byte, error) {
	prefix, _, _, err := engine.SplitVersion(r.key)
	if err != nil || len(prefix) < slotPrefixLen {
		return nil, errors.Join(errBadRow, err)
	}
	return prefix[slotPrefixLen:], nil
}

// sameUserKey reports whether r and other are versions of the same user key.
func (r *replacedRow) sameUserKey(other *replacedRow) bool {
	key, err := r.userKey()
	before, otherErr := other.userKey()
	return err == nil && otherErr == nil && bytes.Equal(key, before)
}

// rowsPerRead is the batch size, in rows, for reading and deleting old versions in the history's database.
const rowsPerRead = 1 << 12

// forEachRow calls fn for each version in a key range. The range must lie within one time [slot].
func (st *Store) forEachRow(ctx context.Context, in engine.Range, fn func(*replacedRow) error) error {
	var last replacedRow // the last row of the previous batch
	for next := in.Lower; len(next) > 0; {
		var rows []replacedRow
		err := st.do(func() (err error) {
			rows, next, err = st.rows(next, in.Upper)
			return err
		})
		if err != nil {
			return err
		}
		// Call findReplacing outside st.do, whose callback can outlive forEachRow if the history's database fails.
		// Reads of the member's state must end before forEachRow returns.
		if err := st.findReplacing(&last, rows); err != nil {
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

// rows returns up to rowsPerRead versions from [lower, upper), and the key at which to continue, if any. The caller
// must complete the rows with findReplacing.
func (st *Store) rows(lower, upper []byte) (rows []replacedRow, next []byte, err error) {
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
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
			// A tombstone is obsolete at its own revision, so it needs no lookup.
			row.replacedBy = main
		}
		rows = append(rows, row)
	}
	return rows, nil, it.Error()
}

// findReplacing fills in the replacedBy field of each row. prev is the last row of the previous batch.
func (st *Store) findReplacing(prev *replacedRow, rows []replacedRow) error {
	var newest []mvcc.KeyRevision
	var of []*replacedRow
	var before []byte
	if prev.key != nil {
		before, _ = prev.userKey()
	}
	for i := range rows {
		row := &rows[i]
		key, err := row.userKey()
		if err != nil {
			return err
		}
		switch {
		case row.replacedBy > 0:
		case bytes.Equal(key, before):
			// A key's versions are sorted newest first, so the previous row replaced this one.
			row.replacedBy = prev.rev.Main
		default:
			// Look up the key's next version in the member's state. If it has moved to the history, replacedBy will be
			// too high. That only delays the row's deletion.
			newest, of = append(newest, mvcc.KeyRevision{Key: key, Rev: row.rev}), append(of, row)
		}
		prev, before = row, key
	}
	for _, s := range st.stores {
		if err := s.FillNewer(newest); err != nil {
			return err
		}
	}
	for i, row := range of {
		if row.replacedBy = newest[i].Newer; row.replacedBy == 0 {
			row.replacedBy = math.MaxInt64
		}
	}
	return nil
}

// latestTimeUpTo returns the latest time that is recorded for any revision <= rev, or the zero time if it is unknown.
func (st *Store) latestTimeUpTo(rev int64) (t time.Time, err error) {
	for _, s := range st.stores {
		last, ok, err := s.MomentOf(rev)
		if err != nil {
			return t, err
		}
		if !ok {
			continue
		}
		// Scan earlier revisions too. If a clock was set back, one of them can have the latest time.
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

// sizes is a histogram of the bytes that become obsolete at each revision.
type sizes struct {
	of map[int64]int64 // bytes per bucket, keyed by revision >> shift
	// total is the size of all versions. Unlike the histogram, it includes the versions whose replacing revision is
	// unknown.
	total int64
	// maxRev is the greatest revision in the histogram.
	maxRev int64
	shift  int
}

const maxBuckets = 1 << 14

func (s *sizes) add(rev, size int64) {
	s.total += size
	if rev == math.MaxInt64 {
		return // The revision that replaced this version is unknown, so leave the version out of the histogram.
	}
	s.maxRev = max(s.maxRev, rev)
	if s.of[rev>>s.shift] += size; len(s.of) <= maxBuckets {
		return
	}
	s.shift++
	coarse := make(map[int64]int64, len(s.of)/2)
	for at, n := range s.of {
		coarse[at>>1] += n
	}
	s.of = coarse
}

// cutRevision returns the lowest cutoff revision that frees the given fraction of the bytes, rounded up to the end of a
// bucket. It returns 0 if there is none, or if no version would remain.
func (s *sizes) cutRevision(fraction float64) int64 {
	sum, needed := int64(0), int64(fraction*float64(s.total))
	for _, at := range slices.Sorted(maps.Keys(s.of)) {
		if sum += s.of[at]; sum == s.total {
			break
		}
		if sum >= needed {
			return min((at+1)<<s.shift-1, s.maxRev)
		}
	}
	return 0
}
