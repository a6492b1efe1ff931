package watchcache

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
)

// eventBuffer holds the recent events of one resource, in order. It keeps them even if a busier resource pushes them
// out of the shared [window].
type eventBuffer struct {
	maxEvents int
	// total points to a shared counter: the size of the whole cache, including this buffer.
	total *atomic.Int64
	// bufferTotal points to a shared counter: the size of all buffers that obey [recentLimit]. It is nil for an exempt
	// buffer, whose size the operator has set.
	bufferTotal *atomic.Int64

	// mu guards the fields below. Those with an atomic type may be read without the lock. No other lock is taken while
	// mu is held.
	mu sync.Mutex
	// events[head:] are the retained events. They have consecutive sequence numbers, starting at eventBuffer.firstSeq.
	// The numbers can be negative, because older events can be prepended to the buffer.
	events   []*Event
	head     int
	firstSeq int64
	// Invariant: the buffer has every event with a revision above startRev.
	startRev int64
	// nextSeq is the sequence number that the next appended event will get.
	nextSeq atomic.Int64
	// bytes is the memory that the retained events use.
	bytes atomic.Int64
}

// add appends events, and drops the oldest ones beyond b.maxEvents. It is called only while Hub.publishMu is held.
func (b *eventBuffer) add(events []*Event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.events = append(b.events, events...)
	b.nextSeq.Add(int64(len(events)))
	b.growLocked(bytesOf(events))
	b.dropLocked(len(b.events) - b.head - b.maxEvents)
}

// shrink drops the older half of the events. It returns false if the buffer was already empty.
func (b *eventBuffer) shrink() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.events) - b.head
	b.dropLocked((n + 1) / 2)
	return n > 0
}

// trim drops the fewest old events that free the given number of bytes, or else all events.
func (b *eventBuffer) trim(bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	for ; bytes > 0 && b.head+n < len(b.events); n++ {
		bytes -= int64(b.events[b.head+n].bytes)
	}
	b.dropLocked(n)
}

func (b *eventBuffer) growLocked(delta int64) {
	b.bytes.Add(delta)
	b.total.Add(delta)
	if b.bufferTotal != nil {
		b.bufferTotal.Add(delta)
	}
}

func bytesOf(events []*Event) (n int64) {
	for _, e := range events {
		n += int64(e.bytes)
	}
	return n
}

// dropLocked drops the n oldest events. It does nothing if n <= 0.
func (b *eventBuffer) dropLocked(n int) {
	if n <= 0 {
		return
	}
	old := b.events[b.head : b.head+n]
	b.growLocked(-bytesOf(old))
	b.startRev = old[n-1].revision
	clear(old)
	b.head += n
	b.firstSeq += int64(n)
	if b.head > len(b.events)/2 {
		b.events, b.head = slices.Delete(b.events, 0, b.head), 0
	}
}

// reset drops all cached events of the resource. From then on, b covers only the revisions above the given one.
func (b *eventBuffer) reset(revision int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.dropLocked(len(b.events) - b.head)
	b.startRev = revision
}

// prepend adds older events at the front of b. The events cover the revisions (base, to]. prepend does nothing unless
// this range ends exactly at b.startRev.
func (b *eventBuffer) prepend(base, to int64, events []*Event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.startRev != to {
		return
	}
	if excess := min(len(events)+len(b.events)-b.head-b.maxEvents, len(events)); excess > 0 {
		base, events = events[excess-1].revision, events[excess:]
	}
	b.events, b.head = append(events[:len(events):len(events)], b.events[b.head:]...), 0
	b.firstSeq -= int64(len(events))
	b.startRev = base
	b.growLocked(bytesOf(events))
}

// fromLocked returns the index in b.events of the first event at or above the given revision. It returns false if the
// buffer no longer reaches back that far.
func (b *eventBuffer) fromLocked(revision int64) (at int, ok bool) {
	if revision <= b.startRev {
		return 0, false
	}
	rest := b.events[b.head:]
	return b.head + sort.Search(len(rest), func(i int) bool { return rest[i].revision >= revision }), true
}

// read appends up to n events to dst, starting at the given revision. It returns false if the buffer no longer reaches
// back that far.
func (b *eventBuffer) read(revision int64, n int, dst []*Event) (events []*Event, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at, ok := b.fromLocked(revision)
	if !ok {
		return dst, false
	}
	return append(dst, b.events[at:min(at+n, len(b.events))]...), true
}

// readFromSeq appends events to dst, starting at sequence number seq. ok is false if that event has been dropped.
func (b *eventBuffer) readFromSeq(seq int64, dst []*Event) (events []*Event, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if seq < b.firstSeq {
		return dst, false
	}
	return append(dst, b.events[b.head+int(seq-b.firstSeq):]...), true
}

// seqAfter returns the sequence number of the first event after the given revision. It returns false if that event may
// have been dropped.
func (b *eventBuffer) seqAfter(revision int64) (number int64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at, ok := b.fromLocked(revision + 1)
	return b.firstSeq + int64(at-b.head), ok
}

// oldest returns the sequence number of the oldest retained event.
func (b *eventBuffer) oldest() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.firstSeq
}
