package history

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// retentionMargin extends the retention period, to allow for clock skew between sequencers and for the one-second
// precision of revision times.
const retentionMargin = time.Minute

// Trim deletes expired versions. If a size limit is exceeded, it also deletes unexpired versions, oldest first.
func (st *Store) Trim(ctx context.Context) error {
	if st.cfg.IsFrozen {
		return nil
	}
	st.trimMu.Lock()
	defer st.trimMu.Unlock()
	if st.cfg.Clock.Now().Round(0).Sub(st.clockSavedAt).Abs() >= clockNoteInterval {
		st.saveClock()
	}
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
				st.cfg.Logger.Warn("cannot trim the history at the exact cutoff; "+
					"deleting up to ten extra minutes of history instead", "from", c.slot.begin(), "error", err)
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
	if ranges := st.classes.ranges(); !slices.Equal(ranges, st.trimRanges) {
		st.trimRanges = ranges
		st.emptied = map[slotClass]bool{}
	}
	maps.DeleteFunc(st.emptied, func(at slotClass, _ bool) bool { return at.slot < slots[0] })
	totalBytes, err := st.diskUsage()
	if err != nil {
		return nil, err
	}
	seen := st.clock.read()
	// For each set of retention limits, find the oldest ten-minute period to keep.
	firstKept := make([]slot, len(st.classes.all))
	for i, c := range st.classes.all {
		// Start with a cutoff that deletes all periods. It stays in effect if the history is turned off for these keys.
		firstKept[i] = slots[len(slots)-1] + 1
		if c.keeps() {
			firstKept[i] = min(firstKept[i], slotOf(seen.ago(c.Retention+retentionMargin)))
		}
	}
	var next *cut
	for i, c := range st.classes.all {
		if i > 0 && c.keeps() && next == nil && int64(totalBytes) > c.MaxBytes {
			if next, err = st.planClassTrim(slots, firstKept, i, st.withSlack(c.MaxBytes)); err != nil {
				return nil, err
			}
			if next != nil && skipCut {
				firstKept[i] = next.slot + 1
				next = nil
				skipCut = false
			}
		}
	}
	if err := st.trimSlots(ctx, slots, firstKept); err != nil || next != nil {
		return next, err
	}
	return st.trimToTotalLimit(ctx, slots, firstKept, skipCut)
}

// withSlack raises a size limit a little while the disk lacks the space for a [cut]. Otherwise a small excess would cost a
// whole slot.
func (st *Store) withSlack(maxBytes int64) int64 {
	if st.hasSpace(0) {
		return maxBytes
	}
	return maxBytes + min(maxBytes/4, math.MaxInt64-maxBytes)
}

// planClassTrim decides what to delete so that the history of one resource fits into maxBytes. The class argument is
// the resource's index in st.classes.all.
//
// planClassTrim sets firstKept[class] to the oldest ten-minute period to keep. If that period can be kept only in part,
// planClassTrim returns a [cut] that deletes the period's oldest versions.
func (st *Store) planClassTrim(slots []slot, firstKept []slot, class int, maxBytes int64) (*cut, error) {
	bytesLeft := maxBytes
	for i := len(slots) - 1; i >= 0 && slots[i] >= firstKept[class]; i-- {
		n := int64(0)
		for at, p := range st.trimRanges {
			if p.class != class {
				continue
			}
			size, err := st.rangeBytes(st.rangeBounds(slots[i], at))
			if err != nil {
				return nil, err
			}
			n += int64(size)
		}
		if n > bytesLeft {
			if st.isShared() {
				return &cut{slot: slots[i], class: class, targetBytes: cutTarget(maxBytes), isFair: true}, nil
			}
			if targetBytes := bytesLeft - (maxBytes - cutTarget(maxBytes)); isLarge(n, maxBytes) && targetBytes > 0 {
				firstKept[class] = slots[i]
				return &cut{slot: slots[i], class: class, targetBytes: targetBytes}, nil
			}
			firstKept[class] = slots[i] + 1
			return nil, nil
		}
		bytesLeft -= n
	}
	return nil, nil
}

// trimSlots deletes old versions from the given slots (ten-minute periods). Each [class] of keys has its own cutoff:
// the versions of class i are deleted from the slots before firstKept[i].
func (st *Store) trimSlots(ctx context.Context, slots, firstKept []slot) error {
	for _, s := range slots {
		if err := ctx.Err(); err != nil {
			return err
		}
		// Find the key ranges whose versions in this period must be deleted. Delete adjacent ranges in one step.
		for from := 0; from < len(st.trimRanges); from++ {
			to := from
			for to < len(st.trimRanges) && s < firstKept[st.trimRanges[to].class] {
				to++
			}
			mayHaveRows := func(r keyRange) bool { return !st.emptied[slotClass{s, r.class}] }
			if !slices.ContainsFunc(st.trimRanges[from:to], mayHaveRows) {
				from = to
				continue
			}
			lower, _ := st.rangeBounds(s, from)
			_, upper := st.rangeBounds(s, to-1)
			if err := st.excise(ctx, s, firstKept, lower, upper); err != nil {
				return err
			}
			from = to
		}
		for class, first := range firstKept {
			if s < first {
				st.emptied[slotClass{s, class}] = true
			}
		}
	}
	return nil
}

// slotClass identifies the versions of one class in one slot.
type slotClass struct {
	slot  slot
	class int
}

// excise deletes the versions in [lower, upper), and records that they are missing. The range must lie within the given
// ten-minute period.
func (st *Store) excise(ctx context.Context, s slot, firstKept []slot, lower, upper []byte) error {
	found, err := st.hasRows(lower, upper)
	if err != nil || !found {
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

// trimToTotalLimit deletes the oldest ten-minute periods until the history fits its total size limit.
// If it reaches a very large period, it may stop and return a [cut]: a plan for the caller to delete
// only part of that period.
func (st *Store) trimToTotalLimit(ctx context.Context, slots, firstKept []slot, skipCut bool) (*cut, error) {
	maxBytes := st.withSlack(st.MaxBytes())
	for _, s := range slots {
		used, err := st.diskUsage()
		if err != nil {
			return nil, err
		}
		if int64(used) <= maxBytes {
			return nil, nil
		}
		if st.hasSpace(0) && !skipCut {
			if st.isShared() {
				return &cut{slot: s, class: allClasses, targetBytes: cutTarget(maxBytes), isFair: true}, nil
			}
			n, err := st.db.EstimateDiskUsage(s.bounds())
			if err != nil {
				return nil, err
			}
			if targetBytes := int64(n) - (int64(used) - cutTarget(maxBytes)); isLarge(int64(n), maxBytes) && targetBytes > 0 {
				return &cut{slot: s, class: allClasses, targetBytes: targetBytes}, nil
			}
		}
		// Delete the whole period. Reset skipCut, because it applies only to the first period.
		skipCut = false
		for i := range firstKept {
			firstKept[i] = max(firstKept[i], s+1)
		}
		if err := st.trimSlots(ctx, []slot{s}, firstKept); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// trimInterval is how often Run looks for expired versions to delete.
const trimInterval = time.Minute

// Run deletes expired versions, joins small tables and calls Rescue, until ctx is done.
func (st *Store) Run(ctx context.Context) {
	if st.cfg.IsFrozen {
		return
	}
	ticker := st.cfg.Clock.NewTicker(trimInterval)
	defer ticker.Stop()
	var rescuer sync.WaitGroup
	defer rescuer.Wait()
	rescuer.Go(func() { st.runRescuer(ctx) })
	for {
		for !st.tryTrim(ctx) {
			if clock.Sleep(ctx, st.cfg.Clock, behindRetryDelay) != nil {
				return
			}
		}
		if err := st.JoinTables(ctx); err != nil && ctx.Err() == nil && st.Err() == nil {
			st.cfg.Logger.Warn("cannot join the small files of the history", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-st.manyNewTables:
		case <-ticker.C():
		}
	}
}

// errBehind means that old versions cannot be deleted yet. Deletion needs the timestamps of their revisions. After a
// crash, those timestamps may be missing until the raft log is replayed.
var errBehind = errors.New("history: cannot delete old versions until the member has replayed its raft log")

// behindRetryDelay is how long Run waits to retry after Trim has returned [errBehind].
const behindRetryDelay = 100 * time.Millisecond

// tryTrim calls Trim. It returns false if the caller must retry because the member has yet to replay its raft log.
func (st *Store) tryTrim(ctx context.Context) bool {
	err := st.Trim(ctx)
	if errors.Is(err, errBehind) {
		return false
	}
	if err != nil && ctx.Err() == nil && st.Err() == nil {
		st.cfg.Logger.Warn("cannot delete the oldest versions from the history", "error", err)
	}
	return true
}

// TrimIfOverLimit deletes the oldest versions if the history exceeds its size limit. It is called between the steps of
// a scrub, so the history never grows far beyond the limit.
func (st *Store) TrimIfOverLimit(ctx context.Context) {
	if !st.grown.Swap(false) {
		return
	}
	if used, err := st.DiskUsage(); err == nil && int64(used) > st.MaxBytes() && !st.tryTrim(ctx) {
		st.grown.Store(true)
	}
}
