package watchcache

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// segmentBatches is how many batches a segment holds at most.
const segmentBatches = 256

// batch holds the events of one Publish, in whole revisions. revision is the store's revision after
// them.
type batch struct {
	events   []*Event
	revision int64
}

// segment is a piece of the window. The publisher appends to it. Once a reader has found a segment, it reads
// that segment and the following ones without a lock.
type segment struct {
	// base is the revision that separates the segment from its predecessors. The segment's events have revisions
	// above base, and all earlier events have revisions at or below base.
	base    int64
	batches [segmentBatches]batch
	// n is the number of batches that may be read. It does not change once the field next is set.
	n    atomic.Int32
	next atomic.Pointer[segment]
	// evicted is set when the segment leaves the window.
	evicted atomic.Bool
	// sorted caches the result of byKey.
	sorted atomic.Pointer[keyedEvents]
	// bulk is set if the segment's only batch is a bulk delete. The batch then holds only those events of its
	// revision that are not part of the bulk delete. The field bulk may be read once n is positive.
	bulk *bulk
	// bytes and events count the segment's contents. The publisher updates them. For a bulk delete, window.grow
	// also updates them.
	bytes, events int64
}

// keyed is an event with its position in its segment.
type keyed struct {
	event *Event
	place int
}

// keyedEvents holds the events of a segment, sorted by key and then by position.
type keyedEvents []keyed

// byKey returns the segment's events sorted by key. REQUIRES: seg.next is set, so the segment is complete.
func (seg *segment) byKey() keyedEvents {
	if sorted := seg.sorted.Load(); sorted != nil {
		return *sorted
	}
	sorted := make(keyedEvents, 0, seg.events)
	for i := range seg.batches[:seg.n.Load()] {
		for j := range seg.batches[i].events {
			sorted = append(sorted, keyed{seg.batches[i].events[j], len(sorted)})
		}
	}
	sorted.sort()
	seg.sorted.Store(&sorted)
	return sorted
}

func (k keyedEvents) sort() {
	slices.SortFunc(k, func(a, b keyed) int {
		if c := bytes.Compare(a.event.plain.Kv.Key, b.event.plain.Kv.Key); c != 0 {
			return c
		}
		return a.place - b.place
	})
}

// sortEvents returns events sorted by key.
func sortEvents(events []*Event) keyedEvents {
	sorted := make(keyedEvents, len(events))
	for i, e := range events {
		sorted[i] = keyed{e, i}
	}
	sorted.sort()
	return sorted
}

// find selects the events whose keys are in the range given by start and end. It appends them to the given slice, in
// their original order.
func (k keyedEvents) find(start, end []byte, to []keyed) []keyed {
	from := sort.Search(len(k), func(i int) bool { return bytes.Compare(k[i].event.plain.Kv.Key, start) >= 0 })
	keys := 0
	for i := from; i < len(k); i++ {
		key := k[i].event.plain.Kv.Key
		if !contains(start, end, key) {
			break
		}
		if i == from || !bytes.Equal(key, k[i-1].event.plain.Kv.Key) {
			keys++
		}
		to = append(to, k[i])
	}
	if keys > 1 {
		slices.SortFunc(to, func(a, b keyed) int { return a.place - b.place })
	}
	return to
}

// window holds the recent batches in order.
type window struct {
	// maxBytes and maxEvents limit the window, but its last two segments are always kept. The field recent provides a
	// smaller size limit, which applies only to the events that the hub has already read. The hub has read the events
	// up to the revision in the field fanned.
	maxBytes, maxEvents int64
	recent              *recent
	fanned              *atomic.Int64
	// bytes and events count the window's contents. The publisher writes them.
	bytes, events atomic.Int64
	// published is the revision of the last batch. It is stored before the batch
	// can be read.
	published atomic.Int64
	// Invariant: the window has every event with a revision above start.
	start atomic.Int64
	// last is the segment to which the publisher appends.
	last *segment
	// keep, if set, is called with events before they are published.
	keep func(events []*Event)
	// forget, if set, is called after keep and before a bulk delete is published.
	forget func(b *bulk)

	// mu guards segments. It is held only briefly, and no other lock is taken meanwhile.
	mu       sync.Mutex
	segments []*segment
}

// publish appends a batch and reports whether the batch began a new segment. The argument deleted is nil unless the
// batch is a bulk delete. Only the publisher calls this method. REQUIRES: reset was called.
func (w *window) publish(events []*mvccpb.Event, revision int64, deleted *bulk) (extended bool) {
	before := w.published.Load()
	// Skip the events of revisions that are already published.
	for len(events) > 0 && events[0].Kv.ModRevision <= before {
		events = events[1:]
	}
	if revision <= before {
		return false
	}
	b := batch{revision: revision}
	size := 0
	if len(events) > 0 {
		b.events = make([]*Event, len(events))
		for i, ev := range events {
			b.events[i] = newEvent(ev)
			size += b.events[i].bytes
		}
		if w.keep != nil {
			w.keep(b.events)
		}
	}
	if deleted != nil && w.forget != nil {
		w.forget(deleted)
	}

	seg := w.last
	n := seg.n.Load()
	if n == segmentBatches || n > 0 && (deleted != nil || seg.bulk != nil || seg.bytes >= w.limit()/8) {
		seg = w.extend(seg, before)
		n, extended = 0, true
	}
	if deleted != nil {
		w.mu.Lock()
		seg.bulk = deleted
		w.mu.Unlock()
	}
	seg.batches[n] = b
	seg.bytes += int64(size)
	seg.events += int64(len(b.events))
	w.bytes.Add(int64(size))
	w.events.Add(int64(len(b.events)))
	w.published.Store(revision)
	seg.n.Store(n + 1)
	return extended
}

// limit returns the window's size limit for the events that the hub has already read.
func (w *window) limit() int64 { return w.recent.limit(w.maxBytes) }

// isFullLocked reports whether the window is so full that its oldest segment should be dropped. The argument end is
// the last revision of that segment.
func (w *window) isFullLocked(end int64) bool {
	size := w.bytes.Load()
	// NB: the comparison with w.fanned is strict. If the hub has read exactly up to the segment's last revision, its
	// position may still be in the segment.
	return size > w.maxBytes || w.events.Load() > w.maxEvents || size > w.limit() && end < w.fanned.Load()
}

// extend adds a segment after seg, and drops old segments while the window exceeds its limit.
func (w *window) extend(seg *segment, base int64) *segment {
	next := &segment{base: base}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.segments = append(w.segments, next)
	drop := 0
	for drop < len(w.segments)-2 && w.isFullLocked(w.segments[drop+1].base) {
		old := w.segments[drop]
		w.bytes.Add(-old.bytes)
		w.events.Add(-old.events)
		old.evicted.Store(true)
		drop++
	}
	clear(w.segments[:drop])
	w.segments = w.segments[drop:]
	w.start.Store(w.segments[0].base)
	seg.next.Store(next)
	w.last = next
	return next
}

// grow accounts for the loaded events of a bulk delete, if it is still in the window.
func (w *window) grow(b *bulk, size, events int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, seg := range w.segments {
		if seg.bulk == b {
			seg.bytes += size
			seg.events += events
			w.bytes.Add(size)
			w.events.Add(events)
		}
	}
}

// reset empties the window, which then begins after revision base. Only the publisher calls it.
func (w *window) reset(base int64) {
	seg := &segment{base: base}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, old := range w.segments {
		old.evicted.Store(true)
	}
	w.segments = []*segment{seg}
	w.bytes.Store(0)
	w.events.Store(0)
	w.start.Store(base)
	w.published.Store(max(base, w.published.Load()))
	w.last = seg
}

// prepend inserts the revisions (base, to] at the front of the window, and reports whether it did. It does nothing if
// w.start no longer equals the argument to. Only the publisher calls it.
func (w *window) prepend(base, to int64, revisions []batch) (done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.start.Load() != to {
		return false
	}
	var segments []*segment
	for len(revisions) > 0 {
		n := min(len(revisions), segmentBatches)
		seg := &segment{base: base}
		copy(seg.batches[:], revisions[:n])
		seg.n.Store(int32(n))
		for _, b := range revisions[:n] {
			seg.events += int64(len(b.events))
			for i := range b.events {
				seg.bytes += int64(b.events[i].bytes)
			}
		}
		w.bytes.Add(seg.bytes)
		w.events.Add(seg.events)
		base = revisions[n-1].revision
		revisions = revisions[n:]
		segments = append(segments, seg)
	}
	if len(segments) == 0 {
		return false
	}
	for i, seg := range segments[1:] {
		segments[i].next.Store(seg)
	}
	segments[len(segments)-1].next.Store(w.segments[0])
	w.segments = append(segments, w.segments...)
	w.start.Store(segments[0].base)
	return true
}

// find returns the position of the first batch that may hold the given revision. ok is false if the window does
// not reach back that far.
func (w *window) find(from int64) (p position, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	after := sort.Search(len(w.segments), func(i int) bool { return w.segments[i].base >= from })
	if after == 0 {
		return position{}, false
	}
	p.seg = w.segments[after-1]
	p.i = sort.Search(int(p.seg.n.Load()), func(i int) bool { return p.seg.batches[i].revision >= from })
	return p, true
}

// tail returns the position after the last batch, and that batch's revision.
func (w *window) tail() (position, int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	seg := w.segments[len(w.segments)-1]
	n := int(seg.n.Load())
	if n == 0 {
		return position{seg, 0}, seg.base
	}
	return position{seg, n}, seg.batches[n-1].revision
}

// position is a place between two batches.
type position struct {
	seg *segment
	i   int
}

// next returns the batch at p, and advances p past it. It returns nil if there is no batch yet.
func (p *position) next() *batch {
	for {
		if p.i < int(p.seg.n.Load()) {
			p.i++
			return &p.seg.batches[p.i-1]
		}
		next := p.seg.next.Load()
		if next == nil {
			return nil
		}
		if p.i == int(p.seg.n.Load()) {
			*p = position{next, 0}
		}
	}
}

// more reports whether there is a batch at p.
func (p *position) more() bool {
	return p.i < int(p.seg.n.Load()) || p.seg.next.Load() != nil
}
