package watchcache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// catchUp reads the next chunk of events for a watcher that is behind. It returns the revision that the watcher has
// reached, or the compacted revision if a compaction has ended the watch.
func (s *Stream) catchUp(ctx context.Context, w *Watcher) (revision, compacted int64, err error) {
	h := s.hub
	// As in etcd, refuse a new watch below the compacted revision, even if the window still has its events.
	if !w.started {
		if compacted = h.source.Compacted(); w.next < compacted {
			s.Remove(w)
			return 0, compacted, nil
		}
		w.started = true
	}
	if s.maybeJoin(w) {
		return 0, 0, nil
	}
	p, inWindow := h.window.find(w.next)
	if !inWindow && s.readBuffer(w) {
		h.caughtUpBuffer.Add(1)
		p, inWindow = h.window.find(w.next)
		if !inWindow || len(s.events) > 0 {
			return s.finishStep(w), 0, nil
		}
	}
	if !inWindow {
		if s.onStoreRead != nil {
			if err := s.onStoreRead(ctx); err != nil {
				return 0, 0, err
			}
		}
		if err := s.takeTurn(ctx); err != nil {
			return 0, 0, err
		}
		// Ask only now, because the wait for a turn can be long.
		if s.mayReadStore != nil && !s.mayReadStore() {
			w.isPaused = true
			s.hasWaiters = true
			s.nextWork = append(s.nextWork, w)
			return 0, 0, nil
		}
		h.caughtUpStore.Add(1)
		if err := s.readStore(ctx, w); err != nil {
			return s.handleReadError(ctx, w, err)
		}
		if s.missingBytes > 0 {
			// Serve w first after the wait, or another watcher would use the memory.
			s.workAt--
			s.work[s.workAt] = w
			return w.next - 1, 0, nil
		}
		p, inWindow = h.window.find(w.next)
	}
	if inWindow {
		h.caughtUpWindow.Add(1)
		s.readWindow(w, p)
	}
	return s.finishStep(w), 0, nil
}

// lostPrevious checks whether a compaction has removed a PrevKv that w needs for its next delivery. It returns the
// compacted revision if so, and 0 otherwise. If the result is not 0, the caller must end the watch, as etcd would.
func (s *Stream) lostPrevious(w *Watcher) (compacted int64) {
	if !w.previous {
		return 0
	}
	compacted = s.hub.source.Compacted()
	if slices.ContainsFunc(s.events, func(e *Event) bool { return e.revision < compacted && !e.creates() }) {
		return compacted
	}
	return 0
}

// handleReadError handles a failed read of w's events. If the events were compacted, it removes only this watcher, and
// returns the compacted revision. Any other error is returned, and ends the whole stream.
func (s *Stream) handleReadError(ctx context.Context, w *Watcher, err error) (revision, compacted int64, _ error) {
	if compacted = s.hub.source.Compacted(); ctx.Err() == nil && w.next < compacted {
		s.dropEvents()
		s.Remove(w)
		return 0, compacted, nil
	}
	return 0, 0, err
}

// finishStep subscribes w to new events if w has caught up. Otherwise it queues w for another catch-up step. It returns
// the revision that w has reached.
func (s *Stream) finishStep(w *Watcher) (revision int64) {
	revision = w.next - 1
	if !s.maybeJoin(w) {
		s.nextWork = append(s.nextWork, w)
	}
	return revision
}

func (s *Stream) maybeJoin(w *Watcher) bool {
	if !s.hub.join(w) {
		return false
	}
	s.behind--
	s.hub.behind.Add(-1)
	return true
}

// readWindow reads w's events from the hub's [window], starting at position p. It appends them to s.events, which Next
// will deliver.
func (s *Stream) readWindow(w *Watcher, p position) {
	next := w.next
	var last, visited int64
	defer func() { clear(s.hits) }() // Clear the scratch slice, so that it does not keep old events in memory.
	for {
		next = max(next, p.sec.base+1) // Skip any revisions between two sections, because they have no events.
		nextSeg := p.sec.next.Load()   // Load sec.next before sec.n: once sec.next is set, sec.n no longer changes.
		batches := p.sec.batches[p.i:p.sec.n.Load()]
		if b := bulkOf(p.sec, batches); b != nil && b.revision >= w.next && b.touches(w.key, w.end) {
			if !s.readBulk(w, b) {
				w.next = b.revision
				return
			}
			last = b.revision
			visited++
		} else {
			n, isFull := s.readSection(w, p, batches, &last)
			if isFull {
				return
			}
			visited += n
		}
		if len(batches) > 0 {
			next = max(next, batches[len(batches)-1].revision+1)
		}
		if nextSeg == nil || visited >= s.hub.cfg.ChunkRevisions {
			w.next = next
			return
		}
		p = position{nextSeg, 0}
	}
}

// readSection adds w's events in the given batches, which begin at p, to the chunk. It returns how many events it has
// visited. If the chunk gets full, it sets w.next. last is the revision of the last visited event.
func (s *Stream) readSection(w *Watcher, p position, batches []batch, last *int64) (visited int64, isFull bool) {
	// take reports whether the chunk had room for e.
	take := func(e *Event) bool {
		if s.fullAt(e.revision, *last) {
			w.next = e.revision
			return false
		}
		*last = e.revision
		s.addToChunk(w, e)
		return true
	}
	// NB: an index that is newer than batches has events that the caller would read again.
	if k := p.sec.index(p.i, p.i+len(batches)); k != nil && p.i < k.n && k.n <= p.i+len(batches) && !k.isDense(w.key, w.end) {
		clear(s.hits)
		s.hits = k.find(w.key, w.end, s.hits[:0])
		for _, hit := range s.hits {
			if hit.event.revision >= w.next && !take(hit.event) {
				return 0, true
			}
		}
		visited = int64(len(s.hits)) + 1
		batches = batches[k.n-p.i:]
	}
	for i := range batches {
		events := batches[i].events
		first := sort.Search(len(events), func(i int) bool { return events[i].revision >= w.next })
		for _, e := range events[first:] {
			visited++
			if contains(w.key, w.end, e.kv.Key) && !take(e) {
				return 0, true
			}
		}
	}
	return visited, false
}

// readBuffer reads w's next events from its resource's [eventBuffer], and reports whether it could.
func (s *Stream) readBuffer(w *Watcher) bool {
	h := s.hub
	r := h.resources.ofWatch(w)
	if r == nil {
		return false
	}
	next := h.window.published.Load() + 1
	maxEvents := 4 * h.cfg.ChunkEvents
	scratch, _ := h.bufferReads.Get().(*[]*Event)
	if scratch == nil {
		scratch = new([]*Event)
	}
	defer h.bufferReads.Put(scratch)
	events, ok := r.buffer.read(w.next, maxEvents, *scratch)
	if ok && len(events) == maxEvents {
		// The read stopped at its limit, so the events of the last revision may be incomplete. Leave that revision for
		// the next read.
		next = events[maxEvents-1].revision
		ok = events[0].revision < next
	}
	var last int64
	for _, e := range events {
		if !ok || e.revision >= next {
			break
		}
		if s.fullAt(e.revision, last) {
			next = e.revision
			break
		}
		last = e.revision
		if contains(w.key, w.end, e.kv.Key) {
			s.addToChunk(w, e)
		}
	}
	clear(events)
	*scratch = events[:0]
	if ok {
		w.next = max(w.next, next)
	}
	return ok
}

// errChunkFull ends readStore's iteration early, once it has read as many events as fit in one chunk.
var errChunkFull = errors.New("watchcache: the chunk of events is full")

// readStore reads the next chunk of w's events from the store into s.events, and advances w.next past them.
//
// REQUIRES: the stream has a turn.
func (s *Stream) readStore(ctx context.Context, w *Watcher) error {
	h := s.hub
	to := max(h.source.Closed(), h.window.published.Load())
	to = min(to, w.next+h.cfg.ChunkRevisions-1)
	if start := h.window.start.Load(); start >= w.next {
		to = min(to, start) // Later revisions are in h.window, the in-memory buffer of recent events.
	}
	next := to + 1
	var last int64
	var events, bytes int // the chunk's size before the events of the current revision
	ctx = mvcc.WithBeforeRead(ctx, func(rev int64, size int) error {
		if rev == last || (!s.fullAt(rev, last) && s.holdMore(w, size)) {
			return nil
		}
		next = rev
		return errChunkFull
	})
	err := h.source.Changes(ctx, w.key, w.end, w.next, to, func(ev *mvccpb.Event) error {
		rev := ev.Kv.ModRevision
		if s.fullAt(rev, last) {
			next = rev
			return errChunkFull
		}
		if rev != last {
			last = rev
			events = len(s.events)
			bytes = s.bytes
		}
		s.addToChunk(w, newEvent(ev))
		if s.bytes-bytes > h.cfg.MaxRevisionBytes {
			clear(s.events[events:])
			s.events = s.events[:events]
			s.bytes = bytes
			next = rev
			w.largeRevision = rev
			return errChunkFull
		}
		return nil
	})
	if err != nil && !errors.Is(err, errChunkFull) {
		return fmt.Errorf("watchcache: cannot read the changes starting at revision %d: %w", w.next, err)
	}
	w.next = next
	return nil
}
