package watchcache

import "math"

// Sweep forgets the resources that have had no events or reads since the previous call, such as a deleted CRD. This
// frees their memory and metrics, and makes room for other resources.
func (h *Hub) Sweep() {
	h.publishMu.Lock()
	defer h.publishMu.Unlock()
	rs := &h.resources
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all, kept := *rs.byPath.Load(), map[string]*resource{}
	if len(all) >= maxResources {
		// The cache was full, so it may have ignored the events of some resources. If such a resource is cached later,
		// its history must not start before the current revision.
		rs.origin = max(rs.origin, rs.published.Load())
	}
	for path, r := range all {
		if now := r.activity(); now != r.sweptActivity {
			r.sweptActivity, kept[path] = now, r
			continue
		}
		// A future history for this path would lack the events that are dropped here, so it must start after them.
		rs.origin = max(rs.origin, r.history.retire())
		r.objects.empty()
	}
	rs.byPath.Store(&kept)
}

// activity counts the events and reads of r.
func (r *resource) activity() int64 { return r.hits.Load() + r.misses.Load() + r.history.end.Load() }

// retire drops all events for good. It returns an upper bound on their revisions.
func (h *history) retire() (last int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropLocked(len(h.events) - h.head)
	// A reader may still have a pointer to h, which gets no further events. Make its reads fail.
	last, h.start = h.start, math.MaxInt64
	return last
}
