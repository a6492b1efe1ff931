package history

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// If several control planes share the history, a size limit takes the oldest versions of those that hold the most. They
// share sstables, so their sizes are counted before compression, and a slot is rewritten to free their space.

// noPlane takes the place of a control plane's root for all keys outside the known control planes.
const noPlane = "//"

// planeRoots is a set of the roots of control planes. Each maps to itself, so that a lookup needs no allocation.
type planeRoots struct {
	planes *route.Planes
	known  map[string]string
}

func newPlaneRoots(planes *route.Planes) planeRoots {
	r := planeRoots{planes.Clone(), map[string]string{}}
	for _, p := range r.planes.Seen() {
		r.known[p.Root()] = p.Root()
	}
	return r
}

func (r planeRoots) of(key []byte) string {
	return cmp.Or(r.known[string(r.planes.RootOf(key))], noPlane)
}

// slotSizes holds the bytes of each control plane in one slot.
type slotSizes struct {
	planesVersion int64
	// byClass is keyed by the index of a class or by allClasses, and then by root.
	byClass map[int]map[string]int64
}

func (st *Store) isShared() bool { return st.classes.planes.Count() > 1 }

// cutLargest shrinks a class, or the whole history, to about targetBytes on disk. It reports whether it has made
// progress.
//
// REQUIRES: st.trimMu is held.
func (st *Store) cutLargest(ctx context.Context, class int, targetBytes int64) (ok bool, err error) {
	if st.awaitedRev > st.cfg.Closed() {
		return false, errBehind
	}
	st.mu.Lock()
	slots := st.cachedSlots
	st.mu.Unlock()
	roots := newPlaneRoots(st.classes.planes)
	sizes := map[slot]map[string]int64{}
	held := map[string]int64{}
	disk := int64(0)
	for _, s := range slots {
		n, err := st.estimate((&cut{slot: s, class: class}).bounds(st))
		if err != nil {
			return false, err
		}
		all, err := st.measureSlot(ctx, s, roots)
		if err != nil {
			return false, err
		}
		sizes[s] = all.byClass[class]
		disk += n
		for root, bytes := range sizes[s] {
			held[root] += bytes
		}
	}
	share := fairShare(slices.Sorted(maps.Values(held)), float64(targetBytes)/float64(max(disk, 1)))
	for _, s := range slots {
		dropped := map[string]time.Time{}
		fractions := map[string]float64{}
		for root, bytes := range sizes[s] {
			excess := held[root] - share
			if excess <= 0 {
				continue
			}
			if excess < bytes && isLarge(bytes, share) {
				fractions[root] = float64(excess) / float64(bytes)
			}
			ok = true
			held[root] -= bytes
			dropped[root] = (s + 1).begin()
		}
		cutoffs, err := st.cutPlanes(ctx, &cut{slot: s, class: class}, roots, fractions)
		if err != nil {
			return false, err
		}
		maps.DeleteFunc(dropped, func(root string, _ time.Time) bool { return cutoffs[root] > 0 })
		if err := st.dropPlanes(ctx, s, class, roots, dropped); err != nil {
			return false, err
		}
	}
	return ok, nil
}

// fairShare returns the cap on each of the ascending sizes that leaves the given fraction of their sum.
func fairShare(sizes []int64, fraction float64) int64 {
	var sum int64
	for _, n := range sizes {
		sum += n
	}
	left := int64(float64(sum) * min(fraction, 1))
	for i, n := range sizes {
		if share := left / int64(len(sizes)-i); n > share {
			return share
		}
		left -= n
	}
	return sum
}

// measureSlot returns the sizes in a slot. It reads the slot's keys only if the slot has changed.
func (st *Store) measureSlot(ctx context.Context, s slot, roots planeRoots) (*slotSizes, error) {
	sizes := &slotSizes{roots.planes.Version(), map[int]map[string]int64{allClasses: {}}}
	for class := range st.classes.all {
		sizes.byClass[class] = map[string]int64{}
	}
	err := st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		if known := st.slotSizes[s]; known != nil && known.planesVersion == sizes.planesVersion {
			sizes = known
			return nil
		}
		for lower, upper := s.bounds(); lower != nil; {
			rows, next, err := st.rows(lower, upper)
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			for _, row := range rows {
				key, err := row.userKey()
				if err != nil {
					return err
				}
				root := roots.of(key)
				sizes.byClass[allClasses][root] += row.size
				sizes.byClass[st.classes.of(key)][root] += row.size
			}
			lower = next
		}
		st.slotSizes[s] = sizes
		return nil
	})
	if err != nil {
		return nil, err
	}
	return sizes, nil
}

// cutPlanes deletes the oldest fraction of some control planes' versions in c's slot and class. It treats them all in one
// pass, because each pass ends with an LSM compaction. It returns the cutoff revisions of those that it could cut.
func (st *Store) cutPlanes(ctx context.Context, c *cut, roots planeRoots, fractions map[string]float64) (map[string]int64, error) {
	if len(fractions) == 0 {
		return nil, nil
	}
	ranges := c.bounds(st)
	if disk, err := st.estimate(ranges); err != nil || !st.hasSpace(uint64(disk)) {
		return nil, err
	}
	histograms := map[string]*sizeHistogram{}
	for root := range fractions {
		histograms[root] = &sizeHistogram{buckets: map[int64]int64{}}
	}
	rootOf := func(row *replacedRow) string {
		key, _ := row.userKey() // forEachRow has checked it.
		return roots.of(key)
	}
	for _, r := range ranges {
		err := st.forEachRow(ctx, r, func(row *replacedRow) error {
			if h := histograms[rootOf(row)]; h != nil {
				h.add(row.replacedBy, row.size)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	cutoffs := map[string]int64{}
	starts := map[string]time.Time{}
	for root, h := range histograms {
		rev := h.cutRevision(fractions[root])
		if since, err := st.startAfterCut(c.slot, rev); err != nil {
			return nil, err
		} else if !since.IsZero() {
			cutoffs[root] = rev
			starts[root] = since
		}
	}
	err := st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		return st.noteMissingInPlanes(c.slot, c.class, starts)
	})
	if err != nil || len(cutoffs) == 0 {
		return nil, err
	}
	for _, r := range ranges {
		if err := st.deleteReplaced(ctx, r, func(row *replacedRow) int64 { return cutoffs[rootOf(row)] }); err != nil {
			return nil, err
		}
	}
	return cutoffs, st.finishCut(ctx, ranges)
}

// dropPlanes deletes all versions of a class and of some control planes from a slot. The map has their new start times.
func (st *Store) dropPlanes(ctx context.Context, s slot, class int, roots planeRoots, dropped map[string]time.Time) error {
	if len(dropped) == 0 {
		return nil
	}
	return st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		if err := st.noteMissingInPlanes(s, class, dropped); err != nil {
			return err
		}
		lower, upper := s.bounds()
		err := st.rewriteLocked(ctx, engine.Range{Lower: lower, Upper: upper}, func(v *mvcc.Version, row []byte) ([]byte, bool) {
			return row, dropped[roots.of(v.Key)].IsZero() || (class != allClasses && st.classes.of(v.Key) != class)
		})
		if err != nil {
			return err
		}
		if found, err := st.hasRows(lower, upper); err != nil || found {
			return err
		}
		// No later trim visits an empty slot, so delete its statistics now.
		return st.noteMissing(s, time.Time{}, func(int) bool { return true }, math.MaxInt64)
	})
}
