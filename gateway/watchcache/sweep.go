package watchcache

import "math"

// Sweep forgets the resources that had no event and no read since the previous call, such as those of deleted
// CRDs. Their memory is freed, their metrics disappear, and they no longer count towards maxResources.
func (h *Hub) Sweep() {
	h.publishMu.Lock()
	defer h.publishMu.Unlock()
	rs := &h.resources
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all, kept := *rs.byPath.Load(), map[string]*resource{}
	if len(all) >= maxResources {
		// While maxResources was reached, the events of further resources were not kept. Such resources may be
		// cached from now on, so their histories must start at the current revision.
		rs.origin = max(rs.origin, rs.published.Load())
	}
	for path, r := range all {
		if now := r.activity(); now != r.swept {
			r.swept, kept[path] = now, r
			continue
		}
		// Raise rs.origin, the revision after which new histories start, so that a history that is later created for
		// this path does not claim to have the events that are dropped here.
		rs.origin = max(rs.origin, r.history.retire())
		r.objects.empty()
	}
	rs.byPath.Store(&kept)
}

// activity counts the events and reads of r.
func (r *resource) activity() int64 { return r.hits.Load() + r.misses.Load() + r.history.end.Load() }

// retire drops all events, and returns a revision at or above that of the last dropped event. The history receives no
// further events, so it also stops answering readers that still have a pointer to it.
func (h *history) retire() (last int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropLocked(len(h.events) - h.head)
	last, h.start = h.start, math.MaxInt64
	return last
}
