package watchcache

import (
	"sort"
	"sync"
	"sync/atomic"
)

// history holds the recent events of one resource, in order. It retains them even when other resources
// flood the window with events.
type history struct {
	maxEvents int
	// total and allEvents point to counters that all resources share. total counts the bytes of all histories,
	// objects and attached previous values. allEvents counts only those of the histories.
	total, allEvents *atomic.Int64

	// mu guards the fields below; end and bytes may also be loaded without it. It is held only
	// briefly, and no other lock is taken meanwhile.
	mu sync.Mutex
	// events[head:] are the retained events. Each has a sequence number: first, first+1 and so on.
	events []*Event
	head   int
	first  int64
	// Invariant: the history has every event with a revision above start.
	start int64
	// end is the sequence number of the next event. bytes is the memory that the retained events use.
	end, bytes atomic.Int64
}

// add appends events, and drops old ones if there are too many. Only the publisher calls it.
func (h *history) add(events []*Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events = append(h.events, events...)
	h.end.Add(int64(len(events)))
	h.growLocked(bytesOf(events))
	h.dropLocked(len(h.events) - h.head - h.maxEvents)
}

// shrink drops the older half of the events, and reports whether there were any.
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
	h.allEvents.Add(delta)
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

// reset drops all events. The history then starts after revision.
func (h *history) reset(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropLocked(len(h.events) - h.head)
	h.start = revision
}

// prepend adds older events, whose revisions are in (base, to], to the front. If the history has already dropped later
// events, prepend does nothing, because it would leave a gap.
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

// fromLocked returns the index in h.events of the first event at or above revision. ok is false if such events have
// been dropped.
func (h *history) fromLocked(revision int64) (at int, ok bool) {
	if revision <= h.start {
		return 0, false
	}
	rest := h.events[h.head:]
	return h.head + sort.Search(len(rest), func(i int) bool { return rest[i].revision >= revision }), true
}

// read appends to the given slice the first n events at or above revision, or all of them if there are fewer. ok is
// false if some of them have been dropped.
func (h *history) read(revision int64, n int, to []*Event) (events []*Event, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at, ok := h.fromLocked(revision)
	if !ok {
		return to, false
	}
	return append(to, h.events[at:min(at+n, len(h.events))]...), true
}

// since appends events to the given slice, starting with the event that has the given sequence number. ok is false if
// some of them have been dropped.
func (h *history) since(number int64, to []*Event) (events []*Event, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if number < h.first {
		return to, false
	}
	return append(to, h.events[h.head+int(number-h.first):]...), true
}

// numberAfter returns the sequence number of the first event above revision. ok is false if it may have been dropped.
func (h *history) numberAfter(revision int64) (number int64, ok bool) {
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
