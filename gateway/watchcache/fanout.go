package watchcache

import (
	"slices"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// eventsPerPass is a soft limit on the events that the hub distributes while it holds Hub.mu.
const eventsPerPass = 512

// wakeUp is a pending wake-up for the idle watchers of one [span].
type wakeUp struct {
	sp          *span
	idle        []*Watcher
	minRevision int64 // the watchers' unread events are at or above this revision
}

func (h *Hub) run() {
	defer close(h.done)
	for {
		select {
		case <-h.stop:
			return
		default:
		}
		if h.pass() {
			continue
		}
		h.asleep.Store(true)
		if h.behindWindow() && h.asleep.CompareAndSwap(true, false) {
			continue
		}
		select {
		case <-h.wake:
		case <-h.stop:
			return
		}
	}
}

func (h *Hub) behindWindow() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pos.more() || h.pos.sec.evicted.Load()
}

// skipToTailLocked makes the hub skip all events in the window that it has not distributed yet.
//
// REQUIRES: there are no live watchers (h.index is empty).
func (h *Hub) skipToTailLocked() {
	at, appendedRev := h.window.tail()
	if appendedRev != h.appendedRev {
		h.prevKVCache.clear()
	}
	h.pos = at
	h.appendedRev = appendedRev
	if !h.wakePending {
		h.fannedOutRev.Store(h.appendedRev)
	}
}

// pass runs one iteration of the hub's main loop. It distributes new events and wakes their watchers. It reports
// whether more events are waiting.
func (h *Hub) pass() (more bool) {
	h.recent.update(h.source.Bytes())
	more = h.advance()
	h.wakeStreams()
	h.resolveBulks()
	return more
}

// advance distributes new events to the watched key ranges, and reports whether more events are waiting. The caller
// must call wakeStreams afterwards.
func (h *Hub) advance() (more bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.index.empty():
		h.dropOldLocked(len(h.cleanupQueue) - h.cleanupHead)
		h.skipToTailLocked()
	case h.pos.sec.evicted.Load():
		h.overrunLocked()
	default:
		h.appendLocked()
	}
	h.wakePending = true
	return h.pos.more()
}

// wakeStreams wakes the watchers that have new events. It then advances the revision that streams may report as
// progress (Hub.fannedOutRev).
func (h *Hub) wakeStreams() {
	h.runFanOutCallbacks()
	for i, c := range h.wakeUps {
		notify(c.idle, c.minRevision)
		clear(c.idle)
		c.sp.spare = c.idle[:0]
		h.wakeUps[i] = wakeUp{}
	}
	h.wakeUps = h.wakeUps[:0]

	h.mu.Lock()
	h.wakePending = false
	// Watchers have been notified of all their events up to revision h.appendedRev, so streams may now report that
	// revision as progress.
	//
	// NB: another goroutine might have advanced h.appendedRev meanwhile. That is safe, because other goroutines skip
	// only events that have no live watchers.
	fannedOutRev := h.appendedRev
	if invariants.Enabled {
		before := h.fannedOutRev.Load()
		published := h.window.published.Load()
		invariants.Assertf(before <= fannedOutRev && fannedOutRev <= published, "watchcache: fanned out %d, appended %d, published %d", before, fannedOutRev, published)
	}
	h.fannedOutRev.Store(fannedOutRev)
	h.mu.Unlock()
	if h.waitingCount.Load() > 0 {
		h.wakeWaiting(fannedOutRev)
	}
}

// minFanOut is how many watchers must be woken at once before it is worth combining their streams' socket writes.
const minFanOut = 8

// runFanOutCallbacks calls the [Stream.OnFanOut] callbacks of the watchers that are about to be woken.
func (h *Hub) runFanOutCallbacks() {
	n := 0
	for _, c := range h.wakeUps {
		n += len(c.idle)
	}
	if n < minFanOut {
		return
	}
	for _, c := range h.wakeUps {
		for _, w := range c.idle {
			if w.stream.onFanOut != nil {
				w.stream.onFanOut()
			}
		}
	}
}

// appendLocked appends the window's next events to the logs of the matching spans.
func (h *Hub) appendLocked() {
	remember := h.prevKVWatchers > 0
	for n := 0; n < eventsPerPass; {
		at := h.pos
		b := at.next()
		if b != nil && at.sec.bulk != nil {
			if len(h.touched) > 0 {
				// Deliver the events collected so far before handling this bulk delete. They cannot be delivered later,
				// because detachWatchersLocked stops live delivery to the watchers of the deleted keys.
				break
			}
			h.detachWatchersLocked(at.sec.bulk)
		}
		h.pos = at
		if b == nil {
			break
		}
		n += len(b.events)
		for _, e := range b.events {
			h.found = h.index.stab(e.kv.Key, h.found[:0])
			if remember {
				if previous := h.prevKVCache.record(e, len(h.found) > 0); previous != nil {
					h.attachments.setPrevious(e, previous)
				}
			}
			for _, sp := range h.found {
				if len(sp.newEvents) == 0 {
					h.touched = append(h.touched, sp)
				}
				sp.newEvents = append(sp.newEvents, e)
			}
			clear(h.found) // Clear the scratch slice, so that it does not keep unwatched spans in memory.
		}
		h.appendedRev = b.revision
	}
	for i, sp := range h.touched {
		from := sp.newEvents[0].revision
		if idle := sp.flush(); len(idle) > 0 {
			h.wakeUps = append(h.wakeUps, wakeUp{sp, idle, from})
		} else {
			sp.spare = idle
		}
		if !sp.inCleanupQueue {
			sp.inCleanupQueue = true
			h.cleanupQueue = append(h.cleanupQueue, sp)
		}
		h.touched[i] = nil
	}
	// We have just added events to len(h.touched) logs. Drop old events from a slightly larger number of logs, so that
	// cleanup keeps pace with growth.
	h.dropOldLocked(len(h.touched) + 2)
	h.touched = h.touched[:0]
}

// dropOldLocked visits the next n logs in h.cleanupQueue, and drops their old events. An event is old once it has
// left h.window.
func (h *Hub) dropOldLocked(n int) {
	start := h.window.start.Load()
	for ; n > 0 && h.cleanupHead < len(h.cleanupQueue); n-- {
		sp := h.cleanupQueue[h.cleanupHead]
		h.cleanupQueue[h.cleanupHead] = nil
		h.cleanupHead++
		if sp.inCleanupQueue = sp.dropUpTo(start); sp.inCleanupQueue {
			h.cleanupQueue = append(h.cleanupQueue, sp)
		}
	}
	if h.cleanupHead > len(h.cleanupQueue)/2 {
		h.cleanupQueue, h.cleanupHead = slices.Delete(h.cleanupQueue, 0, h.cleanupHead), 0
	}
}

// overrunLocked recovers when the window has dropped events that were not yet distributed to watchers. It stops live
// delivery to all watchers. Each watcher then catches up on the missed events by itself.
func (h *Hub) overrunLocked() {
	// The metric reports overload. A reset, as after a raft snapshot, is no sign of overload.
	if !h.pos.sec.wasReset {
		h.overruns.Add(1)
	}
	end := func(sp *span) {
		if idle := sp.finish(h.appendedRev); len(idle) > 0 {
			h.wakeUps = append(h.wakeUps, wakeUp{sp, idle, h.appendedRev + 1})
		}
	}
	for _, sp := range h.index.exact {
		end(sp)
	}
	for _, sp := range h.index.ranges {
		end(sp)
	}
	h.index.clear()
	clear(h.cleanupQueue)
	h.cleanupQueue = h.cleanupQueue[:0]
	h.cleanupHead = 0
	// Hold back progress notifications until wakeStreams has told the watchers to catch up.
	h.wakePending = true
	h.skipToTailLocked()
}

// notify tells idle watchers that they have new events, and wakes their streams. The events are at or above
// minRevision.
func notify(idle []*Watcher, minRevision int64) {
	var s *Stream
	for _, w := range idle {
		if w.stream != s {
			if s != nil {
				s.unlockAndWake()
			}
			s = w.stream
			s.mu.Lock()
		}
		w.queued = true
		w.queuedFrom = minRevision
		if !s.closed {
			s.inbox = append(s.inbox, w)
		}
	}
	if s != nil {
		s.unlockAndWake()
	}
}
