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
	st.mu.Lock()
	slots := st.cachedSlots
	st.mu.Unlock()
	roots := newPlaneRoots(st.classes.planes)
	sizes, held, disk := map[slot]map[string]int64{}, map[string]int64{}, int64(0)
	for _, s := range slots {
		n, err := st.estimate((&cut{slot: s, class: class}).bounds(st))
		if err != nil {
			return false, err
		}
		all, err := st.measureSlot(ctx, s, roots)
		if err != nil {
			return false, err
		}
		sizes[s], disk = all.byClass[class], disk+n
		for root, bytes := range sizes[s] {
			held[root] += bytes
		}
	}
	share := fairShare(slices.Sorted(maps.Values(held)), float64(targetBytes)/float64(max(disk, 1)))
	for _, s := range slots {
		dropped := map[string]bool{}
		for root, bytes := range sizes[s] {
			excess, isCut := held[root]-share, false
			if excess <= 0 {
				continue
			}
			if excess < bytes && isLarge(bytes, share) && root != noPlane {
				if isCut, err = st.cut(ctx, &cut{slot: s, class: class, root: root, fraction: float64(excess) / float64(bytes)}); err != nil {
					return false, err
				}
			}
			if !isCut {
				dropped[root] = true
			}
			ok, held[root] = true, held[root]-bytes
		}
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

// dropPlanes deletes all versions of a class and of some control planes from a slot.
func (st *Store) dropPlanes(ctx context.Context, s slot, class int, roots planeRoots, dropped map[string]bool) error {
	if len(dropped) == 0 {
		return nil
	}
	return st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		if err := st.noteMissingInPlanes(s, (s + 1).begin(), class, slices.Collect(maps.Keys(dropped))...); err != nil {
			return err
		}
		lower, upper := s.bounds()
		err := st.rewriteLocked(ctx, engine.Range{Lower: lower, Upper: upper}, func(v *mvcc.Version, row []byte) ([]byte, bool) {
			return row, !dropped[roots.of(v.Key)] || class != allClasses && st.classes.of(v.Key) != class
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
