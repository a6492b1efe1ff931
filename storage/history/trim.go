package history

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// tableForgotten records how far back the history reaches. It has one row for each resource with its own limits, and
// one row for all other keys. A row holds the time before which versions may be missing, or 0 if none are missing. If
// the history is turned off, that time is in the far future.
//
// A resource keeps its row when it returns to the default limits, because its deleted versions remain missing.

// retentionMargin extends the retention period, to allow for clock skew between sequencers and for the one-second
// precision of revision times.
const retentionMargin = time.Minute

// readForgotten loads st.forgotten from tableForgotten.
func (st *Store) readForgotten() error {
	return each(st.db, tableForgotten, func(key, row []byte) error {
		if len(row) != 8 {
			return fmt.Errorf("%w: malformed row with key %x and value %x", errBadCoverage, key, row)
		}
		var t time.Time
		if ms := binary.BigEndian.Uint64(row); ms > 0 {
			t = time.UnixMilli(int64(ms))
		}
		st.forgotten[string(key[1:len(key)-1])] = t
		return nil
	})
}

func setForgotten(batch *engine.Batch, class string, t time.Time) error {
	var ms uint64
	if !t.IsZero() {
		ms = uint64(t.UnixMilli())
	}
	return batch.Set(engine.AppendPrefix(append([]byte{tableForgotten}, class...)), binary.BigEndian.AppendUint64(nil, ms), nil)
}

// updateForgotten updates the start time of each resource's history after a configuration change. For example, if the
// history has just been turned on for pods, their start time becomes the current time.
func (st *Store) updateForgotten() error {
	now := st.cfg.Clock.Now()
	after := map[string]time.Time{}
	keeps := func(class string, does bool) {
		t, known := st.forgotten[class]
		if !known {
			// This resource is new in the configuration, so it inherits the default start time, which is stored under
			// "".
			t = st.forgotten[""]
		}
		if !does {
			t = Latest
		} else if t.After(now) {
			t = now
		}
		after[class] = t
	}
	for class := range st.forgotten {
		keeps(class, st.cfg.Limits.keeps())
	}
	for _, c := range st.classes.all {
		keeps(c.name, c.keeps())
	}
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	for class, t := range after {
		if err := setForgotten(batch, class, t); err != nil {
			return err
		}
	}
	st.forgotten = after
	return batch.Commit(engine.Sync)
}

// Trim deletes expired versions. If a size limit is exceeded or the disk is nearly full, it also deletes unexpired
// versions, oldest first.
func (st *Store) Trim(ctx context.Context) error {
	st.trimMu.Lock()
	defer st.trimMu.Unlock()
	for skipCut := false; ; {
		var c *cut
		err := st.do(func() (err error) {
			st.writeMu.Lock()
			defer st.writeMu.Unlock()
			if c, err = st.trim(ctx, skipCut); err == nil {
				err = st.refreshSlots()
			}
			return err
		})
		if err == nil && c != nil {
			var ok bool
			if ok, err = st.cut(ctx, c); err != nil && !errors.Is(err, errBehind) && ctx.Err() == nil && st.Err() == nil {
				st.cfg.Logger.Warn("cannot delete just part of a ten-minute period from the history; "+
					"deleting the whole period instead", "from", c.slot.begin(), "error", err)
				err = nil
			}
			skipCut = !ok
		}
		if err != nil {
			return fmt.Errorf("history: cannot delete the oldest versions: %w", err)
		}
		if c == nil {
			return nil
		}
	}
}

// trim enforces the age and size limits by deleting the oldest versions, one ten-minute period at a time.
//
// If trim reaches a very large period, it may stop and return a [cut]: a plan to delete only part of that period. The
// caller must carry out the plan. If that fails, the caller retries with skipCut set, and trim deletes the whole
// period.
func (st *Store) trim(ctx context.Context, skipCut bool) (*cut, error) {
	slots, err := st.slots()
	if err != nil || len(slots) == 0 {
		return nil, err
	}
	now := st.cfg.Clock.Now()
	// For each set of retention limits, find the oldest ten-minute period to keep.
	firstKept := make([]slot, len(st.classes.all))
	for i, c := range st.classes.all {
		// If the history is turned off for these keys, delete all periods.
		firstKept[i] = slots[len(slots)-1] + 1
		if c.keeps() {
			firstKept[i] = min(firstKept[i], slotOf(now.Add(-c.Retention-retentionMargin)))
		}
	}
	var next *cut
	for i, c := range st.classes.all {
		if i > 0 && c.keeps() && next == nil {
			if next, err = st.shorten(slots, firstKept, i, c.MaxBytes); err != nil {
				return nil, err
			}
			if next != nil && skipCut {
				firstKept[i], next, skipCut = next.slot+1, nil, false
			}
		}
	}
	if err := st.forget(ctx, slots, firstKept); err != nil || next != nil {
		return next, err
	}
	return st.trimAll(ctx, slots, firstKept, skipCut)
}

// refreshSlots reloads st.present, the cached list of ten-minute periods that contain versions.
func (st *Store) refreshSlots() error {
	slots, err := st.slots()
	if err != nil {
		return err
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.present = slots
	return nil
}

// slots returns the ten-minute periods that contain at least one version, oldest first.
func (st *Store) slots() (all []slot, err error) {
	it, err := st.db.NewIter(&engine.IterOptions{
		LowerBound: engine.AppendPrefix([]byte{tableVersions}), UpperBound: engine.AppendPrefix([]byte{tableVersions + 1}),
	})
	if err != nil {
		return nil, err
	}
	for ok := it.First(); ok; {
		s := slot(binary.BigEndian.Uint32(it.Key()[1:]))
		all = append(all, s)
		ok = it.SeekGE(engine.AppendPrefix((s + 1).table(nil, tableVersions)))
	}
	return all, errors.Join(it.Error(), it.Close())
}

// shorten decides what to delete so that the history of one resource, st.classes.all[class], fits into maxBytes.
//
// It sets firstKept[class] to the oldest time slot to keep. If a part of that slot must be deleted, the result
// describes that part.
func (st *Store) shorten(slots []slot, firstKept []slot, class int, maxBytes int64) (*cut, error) {
	left := maxBytes
	for i := len(slots) - 1; i >= 0 && slots[i] >= firstKept[class]; i-- {
		n := int64(0)
		for at, p := range st.classes.ranges {
			if p.class != class {
				continue
			}
			size, err := st.db.EstimateDiskUsage(st.rangeBounds(slots[i], at))
			if err != nil {
				return nil, err
			}
			n += int64(size)
		}
		if n > left {
			if keep := left - (maxBytes - cutTarget(maxBytes)); isLarge(n, maxBytes) && keep > 0 {
				firstKept[class] = slots[i]
				return &cut{slots[i], class, keep}, nil
			}
			firstKept[class] = slots[i] + 1
			return nil, nil
		}
		left -= n
	}
	return nil, nil
}

// rangeBounds returns the Pebble bounds of one key range within the ten-minute period s. The last argument is the index
// of the key range.
func (st *Store) rangeBounds(s slot, at int) (lower, upper []byte) {
	lower = s.versionsKey(nil, []byte(st.classes.ranges[at].start))
	if at+1 < len(st.classes.ranges) {
		return lower, s.versionsKey(nil, []byte(st.classes.ranges[at+1].start))
	}
	_, upper = s.bounds()
	return lower, upper
}

// forget deletes old versions from the given slots (ten-minute periods). Each [class] of keys has its own cutoff: the
// versions of class i are deleted from the slots before firstKept[i].
func (st *Store) forget(ctx context.Context, slots, firstKept []slot) error {
	for _, s := range slots {
		if err := ctx.Err(); err != nil {
			return err
		}
		// Find the key ranges for which period s is too old to keep. Delete adjacent ranges in one step.
		for from := 0; from < len(st.classes.ranges); from++ {
			to := from
			for to < len(st.classes.ranges) && s < firstKept[st.classes.ranges[to].class] {
				to++
			}
			if to == from {
				continue
			}
			lower, _ := st.rangeBounds(s, from)
			_, upper := st.rangeBounds(s, to-1)
			if err := st.excise(ctx, s, firstKept, lower, upper); err != nil {
				return err
			}
			from = to
		}
	}
	return nil
}

// excise deletes the versions in [lower, upper), and records that they are missing. They must all belong to the
// ten-minute period s.
func (st *Store) excise(ctx context.Context, s slot, firstKept []slot, lower, upper []byte) error {
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	there := it.First()
	if err := errors.Join(it.Error(), it.Close()); err != nil || !there {
		return err
	}
	// Record the deletion first, so that the history never looks complete when it is not.
	if err := st.noteMissing(s, (s + 1).begin(), func(class int) bool { return s < firstKept[class] }, math.MaxInt64); err != nil {
		return err
	}
	st.cfg.Logger.Debug("deleting old key versions from the history", "from", s.begin())
	err = st.db.Excise(ctx, lower, upper)
	st.cfg.Logger.Debug("finished an attempt to delete old key versions", "from", s.begin(), "error", err)
	return err
}

// noteMissing does the bookkeeping before versions are deleted from the ten-minute period s. It records that the
// history is incomplete before the time "until". It also drops the period's size statistics up to revision rev.
//
// Both steps affect a [class] of keys only if match(class) is true.
//
// REQUIRES: st.writeMu is held.
func (st *Store) noteMissing(s slot, until time.Time, match func(class int) bool, rev int64) error {
	batch := st.db.NewBatch()
	defer func() { _ = batch.Close() }()
	noted := map[string]time.Time{}
	st.mu.Lock()
	for name, t := range st.forgotten {
		// If a resource has been removed from the configuration, byName yields 0, the index of the default retention
		// limits.
		if match(st.classes.byName[name]) && t.Before(until) {
			noted[name] = until
		}
	}
	st.mu.Unlock()
	for name, t := range noted {
		if err := setForgotten(batch, name, t); err != nil {
			return err
		}
	}
	if err := st.forgetUsage(batch, s, match, rev); err != nil {
		return err
	}
	if err := batch.Commit(engine.Sync); err != nil {
		return err
	}
	st.mu.Lock()
	for name, t := range noted {
		st.forgotten[name] = t
	}
	st.mu.Unlock()
	st.Slots.Add(1)
	return nil
}

// forgetUsage deletes the size statistics of the ten-minute period s, up to revision rev. The match function selects
// the affected resources.
func (st *Store) forgetUsage(batch *engine.Batch, s slot, match func(class int) bool, rev int64) error {
	lower, upper := engine.AppendPrefix(s.table(nil, tableUsage)), engine.AppendPrefix((s+1).table(nil, tableUsage))
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var of usageKey
		if of, _, err = splitUsage(it.Key(), it.Value()); err != nil {
			break
		}
		_, to, _, _ := engine.SplitVersion(it.Key())
		name := of.resource
		class, own := st.classes.byName[name]
		if name == "" {
			class, own = st.classes.byName[Other]
		}
		if !own {
			class = 0
		}
		if match(class) && to <= rev {
			err = batch.Delete(it.Key(), nil)
		}
	}
	return errors.Join(err, it.Error(), it.Close())
}

// trimAll deletes the oldest ten-minute periods until the history fits its total size limit and the disk has enough
// free space. At a very large period, it may stop and return a [cut]: a plan for the caller to delete part of that
// period.
func (st *Store) trimAll(ctx context.Context, slots, firstKept []slot, skipCut bool) (*cut, error) {
	most := st.MaxBytes()
	for _, s := range slots {
		used, err := st.diskUsage()
		if err != nil {
			return nil, err
		}
		hasSpace := st.hasSpace(0)
		if int64(used) <= most && hasSpace || used == 0 {
			return nil, nil
		}
		if hasSpace && !skipCut {
			n, err := st.db.EstimateDiskUsage(s.bounds())
			if err != nil {
				return nil, err
			}
			if keep := int64(n) - (int64(used) - cutTarget(most)); isLarge(int64(n), most) && keep > 0 {
				return &cut{s, -1, keep}, nil
			}
		}
		// Delete the whole period s. Reset skipCut, because it applies only to the first period.
		skipCut = false
		for i := range firstKept {
			firstKept[i] = max(firstKept[i], s+1)
		}
		if err := st.forget(ctx, []slot{s}, firstKept); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
