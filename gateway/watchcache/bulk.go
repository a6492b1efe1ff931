package watchcache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// One revision may delete any number of keys. Such a bulk delete is published as key ranges, without events. Its events
// are read from the store only if a watcher wants them, and other watchers are not delayed:
//
//  1. If there are watchers, PublishBulk pins a view of the revision's changes, so that compaction cannot remove them.
//     The revision gets its own [segment] of the window.
//  2. The hub deliberately makes the watchers of the deleted ranges fall behind, and loads the events in the
//     background. If no watcher is affected, it releases the view instead.
//  3. The affected watchers catch up from the window. At the bulk delete they wait for its events, while their streams
//     serve other watchers. The affected watchers share the events until the revision leaves the window.
//  4. If the events exceed Config.MaxRevisionBytes, they are not kept. Each watcher then reads its own events from the
//     store (large_revision.go).

// view is a pinned read view of one revision's changes; see Source.ChangesAt.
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
	// ready is set when loading has finished. The next three fields do not change afterwards.
	ready  atomic.Bool
	events keyedEvents
	err    error
	// large is set if the revision's events are too large to keep in memory.
	large bool
	// touched is true if the deleted keys overlapped a watched key range. The hub must then load the revision's events.
	// Hub.mu guards this field.
	touched bool

	// mu guards the fields below. No other lock is taken while it is held.
	mu sync.Mutex
	// view keeps the revision's events readable in the store. The view is released once the events are loaded, or
	// if no watcher needs them.
	view    *view
	loading bool
	// waiting holds the streams to wake when the bulk delete's events have finished loading (bulk.ready).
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

// PublishBulk is like Publish, for a revision that deletes many keys at once. The caller passes no events for these
// keys, only the key ranges that cover them. The hub reads the delete events from the [Source] if a watcher needs them.
func (h *Hub) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	b := &bulk{spans: spans, revision: revision}
	if h.watchers.Load() > 0 {
		// Ignore the error. If a watcher needs the delete events, Hub.readBulk tries to open the view again.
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

// detachWatchersLocked stops live delivery to the watchers of the keys that b deletes. The hub has not loaded b's
// events, so these watchers must catch up by themselves.
func (h *Hub) detachWatchersLocked(b *bulk) {
	end := func(sp *span) {
		if !b.touches(sp.key, sp.end) {
			return
		}
		b.touched = true
		h.index.remove(sp)
		if idle := sp.finish(h.appended); len(idle) > 0 {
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

// resolveBulks handles the pending bulk deletes whose revisions the hub has reached. It loads the events of each bulk
// delete that affects a watcher, and releases the read views of the other bulk deletes.
func (h *Hub) resolveBulks() {
	if !h.hasPendingBulks.Load() {
		return
	}
	// Clear the flag first, so that a bulk delete that is queued concurrently sets it again.
	h.hasPendingBulks.Store(false)
	h.bulksMu.Lock()
	all := h.pendingBulks
	h.pendingBulks = nil
	h.bulksMu.Unlock()
	h.mu.Lock()
	appended := h.appended
	h.mu.Unlock()
	var later []*bulk
	for _, b := range all {
		switch {
		case b.revision > appended:
			later = append(later, b)
		case b.touched:
			h.load(b, nil)
		default:
			b.releaseView()
		}
	}
	if len(later) > 0 {
		h.bulksMu.Lock()
		h.pendingBulks = append(later, h.pendingBulks...)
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
	large := errors.Is(err, errEventsTooLarge)
	if large {
		events, size, err = nil, 0, nil
	}
	if err != nil {
		err = fmt.Errorf("watchcache: cannot read the changes of revision %d: %w", b.revision, err)
	}
	h.window.grow(b, int64(size), int64(len(events)))
	b.mu.Lock()
	b.events, b.err, b.large = sortEvents(events), err, large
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

// bulkOf returns seg's bulk delete if the caller has yet to read it, or else nil. batches holds the caller's unread
// batches of seg.
func bulkOf(seg *segment, batches []batch) *bulk {
	// Read seg.bulk only if the caller has seen a published batch of seg. Otherwise the read could race with
	// window.publish.
	if len(batches) == 0 {
		return nil
	}
	return seg.bulk
}

// readBulk adds a bulk delete's events to the watcher's next delivery. It returns false if the events cannot be added
// now: the delivery is full, the events are still being loaded, or they are so large that they need [Stream.ReadLarge].
func (s *Stream) readBulk(w *Watcher, b *bulk) (ok bool, err error) {
	switch {
	case s.fullAt(b.revision, 0):
		return false, nil
	case !b.ready.Load():
		if len(s.events) == 0 {
			w.awaitedBulk, s.hasWaiters = b, true
			s.hub.load(b, s)
		}
		return false, nil
	case b.err != nil:
		return false, b.err
	case b.large:
		w.large = b.revision
		return false, nil
	}
	s.hits = b.events.find(w.key, w.end, s.hits[:0])
	for _, hit := range s.hits {
		s.addToChunk(w, hit.event)
	}
	clear(s.hits)
	if s.hits = s.hits[:0]; cap(s.hits) > 2*s.hub.cfg.ChunkEvents {
		s.hits = nil
	}
	return true, nil
}

// isWaiting reports whether w is waiting for the hub to load a bulk delete's events from the store.
func (w *Watcher) isWaiting() bool {
	if w.awaitedBulk != nil && w.awaitedBulk.ready.Load() {
		w.awaitedBulk = nil
	}
	return w.awaitedBulk != nil
}
