package watchcache

import (
	"context"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// Delivery is a result of Next: events for a watcher, the end of a watcher, or progress of the stream.
type Delivery struct {
	// Watcher is the recipient. It is nil for a progress notification, which applies to all watchers of the stream.
	Watcher *Watcher
	// Events holds the events of whole revisions, in order. The slice is valid until the next call of Next.
	Events []*Event
	// Large is set if the revision has too many events to hold in memory, or if the hub could not load them. The caller
	// must then ignore the Events field, and fetch the events with Stream.ReadLarge before it calls Next again.
	Large bool
	// Revision is the revision up to which the watcher has received everything.
	Revision int64
	// Compacted is nonzero if the watch was canceled because the revisions it needs were compacted. It holds the
	// compaction's revision. Such a delivery has no events.
	Compacted int64
	// MissingBytes is nonzero if the callback of Stream.CountChunks has refused this size, which the watcher's next
	// revision needs. Such a delivery has no events. The caller should wait for the memory before it calls Next again.
	MissingBytes int
}

// Status is the outcome of [Stream.Next].
type Status int

const (
	// Idle means that there is nothing to deliver until Wake fires or progress is requested.
	Idle Status = iota
	// Ready means that the Delivery has been filled in.
	Ready
	// More means that Next should be called again, after the caller has attended to other work.
	More
)

// maxSteps limits the work that Next does before it returns [More]. Serving a live watcher is one step.
const maxSteps = 64

// Stream is a set of watchers that one goroutine serves. The goroutine calls Next, and waits for Wake when Next returns
// Idle. Other goroutines may call only Notify.
//
// Next works in cycles. A cycle serves each watcher at most once, so a busy watcher cannot starve the others.
type Stream struct {
	hub  *Hub
	wake chan struct{}
	// onFanOut is the callback that was registered with OnFanOut, or nil.
	onFanOut func()
	// onStoreRead is the callback that was registered with OnStoreRead, or nil.
	onStoreRead func(context.Context) error
	// mayGrow is the callback that was registered with LimitChunks, or nil.
	mayGrow func(bytes int) bool
	// minChunkBytes is the size up to which a chunk grows without asking mayGrow.
	minChunkBytes int
	// allowedBytes is the size that mayGrow has allowed for the current chunk.
	allowedBytes int
	// hold is the callback that was registered with CountChunks, or nil.
	hold func(bytes int) bool
	// missingBytes is the size that hold has refused for the first event of the current chunk, or 0.
	missingBytes int
	// mayReadStore is the callback that was registered with GateStoreReads, or nil.
	mayReadStore func() bool
	// hasTurn is set while the stream has an element of Hub.reads.
	hasTurn bool

	watchers []*Watcher
	// behind is the number of watchers that are catching up. Such watchers are not attached to a span.
	behind int
	// work[workAt:] holds the watchers that Next has yet to serve in its current cycle over the watchers.
	work   []*Watcher
	workAt int
	// nextWork holds the watchers for the next cycle.
	// Invariant: a watcher that is not idle appears exactly once, in work[workAt:] or nextWork.
	nextWork []*Watcher

	// maxSentRevision is the highest revision that the stream has reported to its client in any response.
	maxSentRevision int64
	// latestStart is an upper bound on the start revisions of all watchers.
	latestStart int64
	// minProgress is the revision that all watchers must reach before the stream can answer the client's oldest
	// progress request. It is 0 if no request is pending.
	minProgress int64
	// lastRequested is like minProgress, for the newest request.
	lastRequested int64
	// newRequest is set when the client requests progress. It makes [Stream.Next] try to answer right away.
	newRequest bool
	// barrier is a revision at which fast watchers pause until the slower watchers catch up. This lets the stream
	// report one progress revision for all of them. 0 means no barrier.
	barrier int64
	// hasWaiters is set if a watcher may be paused, or waiting for the hub to load a bulk delete's events.
	hasWaiters bool

	// events is the buffer that backs Delivery.Events.
	events []*Event
	// bytes is the approximate size of the events in Stream.events.
	bytes int
	// pendingEvents is this stream's share of the metric for events that are waiting to be sent.
	pendingEvents int64
	// hits is a reusable buffer for the events found in a watcher's key range.
	hits []keyedEvent

	// mu guards the fields below, and also Watcher.queued and Watcher.queuedFrom. No other lock is taken while it is
	// held.
	mu sync.Mutex
	// inbox holds the idle watchers for which the hub has reported new events.
	inbox []*Watcher
	// sleeping is set when Next returns Idle, and cleared when the hub wakes the stream.
	sleeping bool
	closed   bool
}

// NewStream returns a stream without watchers.
func (h *Hub) NewStream() *Stream {
	h.streams.Add(1)
	return &Stream{hub: h, wake: make(chan struct{}, 1)}
}

// OnFanOut registers a callback that runs just before the hub wakes many watchers at once. The callback must not block.
// It might still run after Close.
//
// REQUIRES: the stream has had no watcher yet.
func (s *Stream) OnFanOut(fn func()) { s.onFanOut = fn }

// InCycle reports whether [Stream.Next] is partway through serving a list of watchers that have new events. If so,
// calling Next again will probably return a delivery right away.
func (s *Stream) InCycle() bool { return s.workAt < len(s.work) && s.work[s.workAt].span != nil }

// Wake returns a channel that fires when [Stream.Next] may have something to deliver. [Stream.Notify] also fires it.
func (s *Stream) Wake() <-chan struct{} { return s.wake }

// Notify wakes the stream's goroutine, now or when it next waits. Any goroutine may call it at any time.
func (s *Stream) Notify() {
	select {
	case s.wake <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// unlockAndWake releases mu, and wakes the stream if it sleeps.
func (s *Stream) unlockAndWake() {
	sleeping := s.sleeping
	s.sleeping = false
	s.mu.Unlock()
	if sleeping {
		s.Notify()
	}
}

// Add starts a watch and returns the current revision. If watch.Start is 0, the watcher receives all events after that
// revision.
func (s *Stream) Add(watch Watch) (w *Watcher, revision int64, err error) {
	h := s.hub
	// NB: increment h.watchers before reading the current revision. Otherwise a Publish between the two steps could see
	// no watchers, and leave its events undelivered.
	size := int64(len(watch.Key) + len(watch.End))
	if n, total := h.watchers.Add(1), h.keyBytes.Add(size); n > h.cfg.MaxWatchers || total > h.cfg.MaxWatchKeyBytes {
		h.watchers.Add(-1)
		h.keyBytes.Add(-size)
		return nil, 0, ErrTooManyWatchers
	}
	// Find the current revision. Ask the store too, because it may have acknowledged a write that the hub has not
	// received yet.
	revision = max(h.window.published.Load(), h.source.Revision())
	w = &Watcher{
		stream: s, key: watch.Key, end: watch.End, start: watch.Start, next: watch.Start,
		noPut: watch.NoPut, noDelete: watch.NoDelete, previous: watch.Previous,
		owner: watch.Owner, streamIndex: len(s.watchers),
	}
	if w.next <= 0 {
		w.start = 0
		w.next = revision + 1
	}
	if w.previous {
		h.addPrevKVWatchers(1)
	}
	s.watchers = append(s.watchers, w)
	s.maxSentRevision = max(s.maxSentRevision, revision)
	s.latestStart = max(s.latestStart, w.start)
	if w.next > revision {
		w.started = true
		if h.join(w) {
			return w, revision, nil
		}
	}
	s.fallBehind(w)
	return w, revision, nil
}

// Remove ends a watch. Removing it again does nothing.
func (s *Stream) Remove(w *Watcher) {
	if w.removed {
		return
	}
	s.forget(w)
	if w.span != nil {
		s.hub.leave(w)
	} else {
		s.behind--
		s.hub.behind.Add(-1)
	}
	last := len(s.watchers) - 1
	moved := s.watchers[last]
	s.watchers[w.streamIndex] = moved
	moved.streamIndex = w.streamIndex
	s.watchers[last] = nil
	s.watchers = s.watchers[:last]
}

// PutBack takes back the events of the last delivery from d.Events[first] on, so that the stream pins them no longer. It
// returns a watcher that replaces d.Watcher. [Stream.Next] serves that one first, and begins with these events.
//
// REQUIRES: first is the index of a revision's first event.
func (s *Stream) PutBack(d *Delivery, first int) *Watcher {
	old := d.Watcher
	w := &Watcher{
		stream: s, key: old.key, end: old.end, start: old.start, next: d.Events[first].revision, started: true,
		noPut: old.noPut, noDelete: old.noDelete, previous: old.previous,
		owner: old.owner, streamIndex: len(s.watchers),
	}
	// Count the new watcher before the old one goes, so that the hub never sees none.
	s.hub.watchers.Add(1)
	s.hub.keyBytes.Add(int64(len(w.key) + len(w.end)))
	if w.previous {
		s.hub.addPrevKVWatchers(1)
	}
	s.watchers = append(s.watchers, w)
	s.Remove(old)
	s.fallBehind(w)
	s.nextWork = s.nextWork[:len(s.nextWork)-1]
	s.work = slices.Insert(s.work, s.workAt, w)

	unsent := int64(len(d.Events) - first)
	s.pendingEvents -= unsent
	s.hub.pending.Add(-unsent)
	clear(d.Events[first:])
	d.Watcher = w
	d.Events = d.Events[:first]
	d.Revision = w.next - 1
	return w
}

// forget marks w as removed, and updates the hub's counts. If w is still queued, Next will skip it.
func (s *Stream) forget(w *Watcher) {
	w.removed = true
	s.hub.watchers.Add(-1)
	s.hub.keyBytes.Add(-int64(len(w.key) + len(w.end)))
	if w.previous {
		s.hub.addPrevKVWatchers(-1)
	}
}

// Close ends the stream and all its watches. The stream must not be used afterwards.
func (s *Stream) Close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	s.inbox = nil
	s.mu.Unlock()
	h := s.hub
	h.cancelWakeAtRevision(s)
	h.behind.Add(-int64(s.behind))
	for _, w := range s.watchers {
		s.forget(w)
	}
	h.leave(s.watchers...)
	s.finishDelivery()
	h.streams.Add(-1)
	s.watchers = nil
	s.work = nil
	s.nextWork = nil
	s.events = nil
}

// Next fills d with the next delivery: events, the end of a watch, or progress. It may block to read from the
// store. An error ends the stream.
func (s *Stream) Next(ctx context.Context, d *Delivery) (Status, error) {
	defer s.endTurn()
	s.finishDelivery()
	select {
	case <-s.hub.stop:
		return Idle, ErrClosed
	default:
	}
	*d = Delivery{}
	if s.newRequest {
		s.newRequest = false
		if s.maybeProgress(d) {
			return Ready, nil
		}
	}
	for steps := 0; steps < maxSteps; steps++ {
		if s.workAt == len(s.work) {
			if s.maybeProgress(d) {
				return Ready, nil
			}
			if !s.beginCycle() {
				return Idle, nil
			}
		}
		w := s.work[s.workAt]
		s.work[s.workAt] = nil
		s.workAt++
		if w.removed {
			continue
		}
		if w.span != nil {
			d.Revision = s.read(w)
		} else if w.largeRevision != 0 {
			s.fillLargeDelivery(w, d)
			return Ready, nil
		} else {
			steps += maxSteps / 8
			var err error
			if d.Revision, d.Compacted, err = s.catchUp(ctx, w); err != nil {
				return Idle, err
			}
			if compacted := s.lostPrevious(w); compacted != 0 {
				s.dropEvents()
				s.Remove(w)
				d.Revision = 0
				d.Compacted = compacted
			}
		}
		if len(s.events) > 0 || d.Compacted != 0 || s.missingBytes > 0 {
			d.Watcher = w
			d.MissingBytes = s.missingBytes
			d.Events = s.events
			s.pendingEvents = int64(len(s.events))
			s.hub.pending.Add(s.pendingEvents)
			if invariants.Enabled {
				w.check(d)
			}
			s.countChunk(d)
			if len(d.Events) > 0 {
				s.maxSentRevision = max(s.maxSentRevision, d.Revision)
			}
			return Ready, nil
		}
		s.endTurn()
	}
	return More, nil
}

// finishDelivery counts the events of the last Delivery as sent, and drops the stream's references to them.
func (s *Stream) finishDelivery() {
	if s.pendingEvents > 0 {
		s.hub.pending.Add(-s.pendingEvents)
		s.hub.sent.Add(s.pendingEvents)
		s.pendingEvents = 0
	}
	s.dropEvents()
	if cap(s.events) > 2*s.hub.cfg.ChunkEvents {
		s.events = nil // Free a slice that has grown for a revision with very many events.
	}
}

func (s *Stream) dropEvents() {
	clear(s.events)
	s.events = s.events[:0]
	s.bytes = 0
	s.allowedBytes = 0
	s.missingBytes = 0
}

// collectLocked moves the watchers in s.inbox to s.nextWork, so that the next cycle serves them.
func (s *Stream) collectLocked() {
	for i, w := range s.inbox {
		w.queued = false
		w.idle = false
		w.next = max(w.next, w.queuedFrom)
		s.nextWork = append(s.nextWork, w)
		s.inbox[i] = nil
	}
	s.inbox = s.inbox[:0]
}

// beginCycle starts a new pass over the watchers that have work to do. If there are none, it marks the stream as
// sleeping and returns false.
func (s *Stream) beginCycle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.collectLocked()
	s.work, s.nextWork = s.nextWork, s.work[:0]
	s.workAt = 0
	if s.barrier != 0 || s.hasWaiters {
		s.hasWaiters = false
		// Postpone the watchers that are paused, or waiting for the hub to read a bulk delete's events. Also
		// postpone the watchers that have reached revision s.barrier. The slower watchers must catch up first, because
		// a progress notification needs all watchers at the same revision.
		s.work = slices.DeleteFunc(s.work, func(w *Watcher) bool {
			isWaiting := w.isPaused || w.isWaiting()
			s.hasWaiters = s.hasWaiters || isWaiting
			held := ((s.barrier != 0 && w.next > s.barrier) || isWaiting) && !w.removed
			if held {
				s.nextWork = append(s.nextWork, w)
			}
			return held
		})
	}
	s.sleeping = len(s.work) == 0
	return len(s.work) > 0
}

// read appends w's next events from the span's log to s.events, and returns the last one's revision.
func (s *Stream) read(w *Watcher) (revision int64) {
	sp := w.span
	// Load the revision up to which the hub has distributed events. Do this before reading sp.log, so that the log is
	// sure to include the events up to that revision (invariant 4 in doc.go).
	fannedOutRev := s.hub.fannedOutRev.Load()
	sp.mu.Lock()
	if w.cursor < sp.base {
		sp.mu.Unlock()
		s.hub.leave(w)
		s.fallBehind(w)
		return 0
	}
	var last int64
	more := false
	at := sp.head + int(w.cursor-sp.base)
	for ; at < len(sp.log); at++ {
		e := sp.log[at]
		if e.revision < w.next {
			continue
		}
		if s.fullAt(e.revision, last) || (s.barrier != 0 && e.revision > s.barrier) {
			more = true
			break
		}
		last = e.revision
		if s.addToChunk(w, e) {
			revision = e.revision
		}
	}
	w.cursor = sp.base + int64(at-sp.head)
	switch {
	case more:
		w.next = sp.log[at].revision
		s.nextWork = append(s.nextWork, w)
		sp.mu.Unlock()
	case sp.ended:
		w.next = max(w.next, last+1, sp.endedAt+1)
		w.span = nil
		sp.mu.Unlock()
		s.fallBehind(w)
	default:
		w.next = max(w.next, last+1, fannedOutRev+1)
		w.idle = true
		sp.parkLocked(w)
		sp.mu.Unlock()
	}
	return revision
}

// fallBehind marks w as behind, and schedules it to catch up on the events that it has missed.
func (s *Stream) fallBehind(w *Watcher) {
	s.behind++
	s.hub.behind.Add(1)
	s.barrier = 0
	s.nextWork = append(s.nextWork, w)
}
