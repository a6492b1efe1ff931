package watchcache

import "math"

// Sweep frees the caches of unused resources, such as deleted CRDs. A resource is unused if it has had no events or
// reads since the previous Sweep.
func (h *Hub) Sweep() {
	h.publishMu.Lock()
	defer h.publishMu.Unlock()
	rs := &h.resources
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all := *rs.byPath.Load()
	retained := map[string]*resource{}
	if len(all) >= maxResources {
		// The cache is full, so it may have turned resources away and missed their events. If such a resource is cached
		// later, its event buffer must start after the missed events. So advance the start revision of new buffers.
		rs.bufferStartRev = max(rs.bufferStartRev, rs.published.Load())
	}
	for path, r := range all {
		if now := r.activity(); now != r.sweptActivity {
			r.sweptActivity = now
			retained[path] = r
			continue
		}
		// Drop the resource's events. Advance rs.bufferStartRev, where new buffers start, so that a future buffer does
		// not claim to cover the dropped revisions.
		rs.bufferStartRev = max(rs.bufferStartRev, r.buffer.retire())
		r.objects.clear()
	}
	rs.byPath.Store(&retained)
}

// activity counts the events and reads of r.
func (r *resource) activity() int64 { return r.hits.Load() + r.misses.Load() + r.buffer.nextSeq.Load() }

// retire drops all events and disables the buffer permanently. It returns an upper bound on the revisions of
// the dropped events.
func (b *eventBuffer) retire() (last int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.dropLocked(len(b.events) - b.head)
	// A reader may still hold b, so make all further reads fail.
	last, b.startRev = b.startRev, math.MaxInt64
	return last
}
