package watchcache

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A bulk delete reaches the hub as a list of key ranges, without an event for each key. If the deleted keys are
// watched, the hub reads the events from the store. It does so in the background, to avoid delaying the watchers of
// other keys:
//
//  1. PublishBulk adds a placeholder for the delete to the window of recent events. It also opens a read view of the
//     store, to protect the delete's events from compaction.
//  2. The hub stops live delivery to the watchers of the deleted keys, and starts loading the events.
//  3. Once the events are loaded, these watchers catch up from the window, as slow watchers do.
//
// If the events exceed Config.MaxRevisionBytes, or if loading fails, each watcher reads them from the store instead
// (large_revision.go).
//
// NB: the view protects only the watchers that are up to date when the hub reaches the delete. A compaction can still
// cancel a watcher that is behind, even if that watcher is only waiting for an earlier bulk delete to load.

// view gives access to one revision's events in the store, and protects them from compaction.
type view struct {
	each func(context.Context, func(*mvccpb.Event) error) error
	done func()
}

func (h *Hub) viewOf(revision int64) (*view, error) {
	each, done, err := h.source.ChangesAt(revision)
	if err != nil {
		return nil, err
	}
	return &view{each, done}, nil
}

// bulk describes a revision that contains a bulk delete. bulk.spans holds key ranges that cover the deleted keys.
type bulk struct {
	spans    []mvcc.Span
	revision int64
	// ready is set when loading has finished. bulk.events and bulk.uncached do not change afterwards.
	ready  atomic.Bool
	events keyedEvents
	// uncached is set if the revision's events are too large to keep in memory, or could not be read.
	uncached bool
	// touched is set if the deleted keys overlapped a watched range. Hub.mu guards it.
	touched bool

	// mu guards the fields below. While mu is held, resources.startMu and the store's locks may be taken.
	mu sync.Mutex
	// view protects the bulk delete's events from compaction until they are loaded into memory.
	view    *view
	loading bool
	// waiting is the list of streams to wake once the events are loaded.
	waiting []*Stream
}

// touches reports whether the deleted keys overlap a watched range. key and end are as in Watch.
func (b *bulk) touches(key, end []byte) bool {
	for _, s := range b.spans {
		if len(end) == 0 {
			if s.Contains(key) {
				return true
			}
		} else if (toInfinity(end) || bytes.Compare(s.Key, end) < 0) && (s.End == nil || bytes.Compare(key, s.End) < 0) {
			return true
		}
	}
	return false
}

// PublishBulk is like Publish, for a revision that contains a bulk delete. The given key ranges cover the deleted keys.
// The given events are the revision's other changes.
func (h *Hub) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	b := &bulk{spans: spans, revision: revision}
	if h.watchers.Load() > 0 {
		// Open a read view to protect the delete's events from compaction. If this fails, the view is opened later, on
		// demand.
		b.view, _ = h.viewOf(revision)
	}
	h.bulksMu.Lock()
	h.pendingBulks = append(h.pendingBulks, b)
	h.bulksMu.Unlock()
	h.hasPendingBulks.Store(true)
	select {
	case <-h.stop:
		// The hub is closed. Hub.Close may have emptied h.pendingBulks before b was added, so release b's view here.
		b.releaseView()
	default:
	}
	h.publishMu.Lock()
	if h.window.last == nil {
		h.resetLocked(revision - 1)
	}
	h.window.publish(events, revision, b)
	h.publishMu.Unlock()
	h.maybeWake()
}

// detachWatchersLocked stops live delivery to the watchers affected by the bulk delete b, because b's events are not in
// memory yet. These watchers get the events later, by catching up as slow watchers do.
func (h *Hub) detachWatchersLocked(b *bulk) {
	end := func(sp *span) {
		if !b.touches(sp.key, sp.end) {
			return
		}
		b.touched = true
		h.index.remove(sp)
		if idle := sp.finish(h.appendedRev); len(idle) > 0 {
			h.wakeUps = append(h.wakeUps, wakeUp{sp, idle, b.revision})
		}
	}
	for _, sp := range h.index.exact {
		end(sp)
	}
	for _, sp := range h.index.ranges {
		end(sp)
	}
}

// resolveBulks handles the pending bulk deletes whose revision the hub has reached. If the deleted keys are watched, it
// starts loading their events from the store.
func (h *Hub) resolveBulks() {
	if !h.hasPendingBulks.Load() {
		return
	}
	// Clear the flag first, so that a bulk delete that is queued concurrently sets it again.
	h.hasPendingBulks.Store(false)
	h.bulksMu.Lock()
	pending := h.pendingBulks
	h.pendingBulks = nil
	h.bulksMu.Unlock()
	h.mu.Lock()
	appendedRev := h.appendedRev
	h.mu.Unlock()
	var deferred []*bulk
	for _, b := range pending {
		switch {
		case b.revision > appendedRev:
			deferred = append(deferred, b)
		case b.touched:
			h.load(b, nil)
		default:
			b.releaseView()
		}
	}
	if len(deferred) > 0 {
		h.bulksMu.Lock()
		h.pendingBulks = append(deferred, h.pendingBulks...)
		h.bulksMu.Unlock()
		h.hasPendingBulks.Store(true)
	}
}

func (b *bulk) releaseView() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.releaseViewLocked()
}

func (b *bulk) releaseViewLocked() {
	if b.view != nil && !b.loading {
		b.view.done()
		b.view = nil
	}
}

// load starts to load the events of b, at most once. If s is not nil, s is woken when loading finishes.
func (h *Hub) load(b *bulk, s *Stream) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ready.Load() {
		return
	}
	if n := len(b.waiting); s != nil && (n == 0 || b.waiting[n-1] != s) {
		b.waiting = append(b.waiting, s)
	}
	if b.loading {
		return
	}
	b.loading = true
	if !h.resources.startLoad(func(ctx context.Context) { h.loadNow(ctx, b) }) {
		b.loading = false // The hub is closing, so the load did not start.
		b.releaseViewLocked()
	}
}

func (h *Hub) loadNow(ctx context.Context, b *bulk) {
	events, size, err := h.readBulk(ctx, b)
	if err != nil {
		// Each watcher will read the events from the store instead. If that read also fails, the watcher gets an error.
		events = nil
		size = 0
	}
	h.window.grow(b, int64(size), int64(len(events)))
	b.mu.Lock()
	b.events = sortEvents(events)
	b.uncached = err != nil
	b.ready.Store(true)
	waiting := b.waiting
	b.waiting = nil
	b.mu.Unlock()
	for _, s := range waiting {
		s.mu.Lock()
		s.unlockAndWake()
	}
}

func (h *Hub) readBulk(ctx context.Context, b *bulk) (events []*Event, size int, err error) {
	b.mu.Lock()
	view := b.view
	b.view = nil
	b.mu.Unlock()
	if view == nil {
		if view, err = h.viewOf(b.revision); err != nil {
			return nil, 0, err
		}
	}
	defer view.done()
	select {
	case h.reads <- struct{}{}:
		defer func() { <-h.reads }()
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
	err = view.each(ctx, func(ev *mvccpb.Event) error {
		e := newEvent(ev)
		events = append(events, e)
		if size += e.bytes; size > h.cfg.MaxRevisionBytes {
			return errEventsTooLarge
		}
		return nil
	})
	return events, size, err
}

// bulkOf returns the bulk delete that sec holds, if any. batches is the unread part of sec. If batches is empty, bulkOf
// returns nil.
func bulkOf(sec *section, batches []batch) *bulk {
	// Avoid a data race: until sec has a batch, the publisher may be writing sec.bulk.
	if len(batches) == 0 {
		return nil
	}
	return sec.bulk
}

// readBulk adds a bulk delete's events to w's next delivery. It returns false if the events are not loaded yet, or do
// not fit in the delivery.
func (s *Stream) readBulk(w *Watcher, b *bulk) bool {
	switch {
	case s.fullAt(b.revision, 0):
		return false
	case !b.ready.Load():
		if len(s.events) == 0 {
			w.awaitedBulk = b
			s.hasWaiters = true
			s.hub.load(b, s)
		}
		return false
	case b.uncached:
		w.largeRevision = b.revision
		return false
	}
	s.hits = b.events.find(w.key, w.end, s.hits[:0])
	for _, hit := range s.hits {
		s.addToChunk(w, hit.event)
	}
	clear(s.hits)
	if s.hits = s.hits[:0]; cap(s.hits) > 2*s.hub.cfg.ChunkEvents {
		s.hits = nil
	}
	return true
}

// isWaiting reports whether w is waiting for the hub to load a bulk delete's events from the store.
func (w *Watcher) isWaiting() bool {
	if w.awaitedBulk != nil && w.awaitedBulk.ready.Load() {
		w.awaitedBulk = nil
	}
	return w.awaitedBulk != nil
}
