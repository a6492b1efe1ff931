package watchcache

import (
	"sort"
	"sync"
	"sync/atomic"
)

// history holds the recent events of one resource, in order. The [window] is shared by all resources, so a busy
// resource can push the events of a quiet one out of the window. The quiet resource's history then still has them.
type history struct {
	maxEvents int
	// total points to resources.bytes, the memory counter of the whole cache. The history adds its own size to it.
	total *atomic.Int64
	// historyTotal points to a shared counter: the size of all histories.
	historyTotal *atomic.Int64

	// mu guards the fields below. The atomic fields may be read without it. No other lock is taken while mu is held,
	// and it is held only briefly.
	mu sync.Mutex
	// events[head:] are the retained events. Each has a sequence number: first, first+1 and so on.
	events []*Event
	head   int
	first  int64
	// Invariant: the history has every event with a revision above start.
	start int64
	// end is the sequence number of the next event.
	end atomic.Int64
	// bytes is the memory that the retained events use.
	bytes atomic.Int64
}

// add appends events, and drops the oldest ones beyond h.maxEvents. It is called only while Hub.publishMu is held.
func (h *history) add(events []*Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events = append(h.events, events...)
	h.end.Add(int64(len(events)))
	h.growLocked(bytesOf(events))
	h.dropLocked(len(h.events) - h.head - h.maxEvents)
}

// shrink drops the older half of the events. It returns false if the history was already empty.
func (h *history) shrink() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := len(h.events) - h.head
	h.dropLocked((n + 1) / 2)
	return n > 0
}

func (h *history) growLocked(delta int64) {
	h.bytes.Add(delta)
	h.total.Add(delta)
	h.historyTotal.Add(delta)
}

func bytesOf(events []*Event) (n int64) {
	for _, e := range events {
		n += int64(e.bytes)
	}
	return n
}

// dropLocked drops the n oldest events, if n is positive.
func (h *history) dropLocked(n int) {
	if n <= 0 {
		return
	}
	old := h.events[h.head : h.head+n]
	h.growLocked(-bytesOf(old))
	h.start = old[n-1].revision
	clear(old)
	h.head += n
	h.first += int64(n)
	if h.head > len(h.events)/2 {
		kept := copy(h.events, h.events[h.head:])
		clear(h.events[kept:])
		h.events, h.head = h.events[:kept], 0
	}
}

// reset drops all cached events of the resource. From then on, h covers only the revisions above the given one.
func (h *history) reset(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropLocked(len(h.events) - h.head)
	h.start = revision
}

// prepend inserts the events of the revisions (base, to] before the oldest event in h, unless that would leave a gap.
func (h *history) prepend(base, to int64, events []*Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.start != to {
		return
	}
	if over := min(len(events)+len(h.events)-h.head-h.maxEvents, len(events)); over > 0 {
		base, events = events[over-1].revision, events[over:]
	}
	h.events, h.head = append(events[:len(events):len(events)], h.events[h.head:]...), 0
	h.first -= int64(len(events))
	h.start = base
	h.growLocked(bytesOf(events))
}

// fromLocked returns the index in h.events of the first event at or above revision. ok is false if the history no
// longer reaches back that far.
func (h *history) fromLocked(revision int64) (at int, ok bool) {
	if revision <= h.start {
		return 0, false
	}
	rest := h.events[h.head:]
	return h.head + sort.Search(len(rest), func(i int) bool { return rest[i].revision >= revision }), true
}

// read appends up to n events to dst, starting at revision. ok is false if the history no longer reaches back that far.
func (h *history) read(revision int64, n int, dst []*Event) (events []*Event, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at, ok := h.fromLocked(revision)
	if !ok {
		return dst, false
	}
	return append(dst, h.events[at:min(at+n, len(h.events))]...), true
}

// readFromSeq appends events to dst, starting at sequence number seq. ok is false if that event has been dropped.
func (h *history) readFromSeq(seq int64, dst []*Event) (events []*Event, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if seq < h.first {
		return dst, false
	}
	return append(dst, h.events[h.head+int(seq-h.first):]...), true
}

// seqAfter returns the sequence number of the first event above revision. ok is false if that event may have been
// dropped.
func (h *history) seqAfter(revision int64) (number int64, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at, ok := h.fromLocked(revision + 1)
	return h.first + int64(at-h.head), ok
}

// oldest returns the sequence number of the oldest retained event.
func (h *history) oldest() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.first
}
