package watchcache

import (
	"bytes"
	"slices"
	"sync"
)

// span is a watched key or range, with a log of its recent events. All live watchers of these keys share it.
type span struct {
	key, end  []byte // as in Watch.Key and Watch.End
	maxEvents int

	// newEvents holds new events until flush appends them to span.log. Hub.mu guards it.
	newEvents []*Event
	// inCleanupQueue is set while the span is in Hub.cleanupQueue. Hub.mu guards it.
	inCleanupQueue bool
	// spare is an empty slice that is kept for reuse. Only the hub's goroutine uses this field.
	spare []*Watcher

	// mu guards the fields below, and Watcher.idleIndex. No other lock is taken while it is held.
	mu sync.Mutex
	// log[head:] holds the span's recent events, and span.base is the sequence number of log[head]. Old events are
	// dropped without waiting for slow watchers.
	log  []*Event
	head int
	base int64
	// idle holds the watchers that have read every event in sp.log.
	idle []*Watcher
	// round is incremented whenever sp.idle is emptied, so that a watcher can tell whether it is still in that list.
	round uint64
	// watchers counts the span's watchers.
	watchers int
	// ended is set if the hub has removed the span. Its watchers must catch up by themselves.
	ended bool
	// endedAt is the last revision that an ended span covers.
	endedAt int64
}

// upper returns the exclusive end of the span, or nil if it is unbounded. REQUIRES: the span is not
// a single key.
func (sp *span) upper() []byte {
	if toInfinity(sp.end) {
		return nil
	}
	return sp.end
}

// contains reports whether the key is in the given range. The bounds are interpreted as in etcd's RangeRequest.
func contains(start, end, key []byte) bool {
	if len(end) == 0 {
		return bytes.Equal(start, key)
	}
	return bytes.Compare(start, key) <= 0 && (toInfinity(end) || bytes.Compare(key, end) < 0)
}

func (sp *span) endSeqLocked() int64 { return sp.base + int64(len(sp.log)-sp.head) }

// flush moves sp.newEvents to the log, and returns the idle watchers to wake. The hub's goroutine calls it with Hub.mu
// held.
func (sp *span) flush() (idle []*Watcher) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.log = append(sp.log, sp.newEvents...)
	if n := len(sp.log) - sp.head; n > sp.maxEvents {
		sp.dropLocked(n - sp.maxEvents)
	}
	clear(sp.newEvents)
	sp.newEvents = sp.newEvents[:0]
	if cap(sp.newEvents) > sp.maxEvents {
		sp.newEvents = nil
	}
	return sp.takeIdleLocked()
}

func (sp *span) takeIdleLocked() []*Watcher {
	idle := sp.idle
	sp.idle, sp.spare = sp.spare[:0], nil
	sp.round++
	return idle
}

// finish closes the span and empties the span's log. The span gets no events after the given revision.
//
// finish returns the idle watchers, which the caller must wake. It runs on the hub's goroutine, with Hub.mu held.
//
// REQUIRES: [span.flush] has moved all events up to that revision into the log.
func (sp *span) finish(revision int64) (idle []*Watcher) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.ended = true
	sp.endedAt = revision
	sp.dropLocked(len(sp.log) - sp.head)
	return sp.takeIdleLocked()
}

// dropUpTo drops the events with revisions up to rev. It reports whether the log still has events.
func (sp *span) dropUpTo(rev int64) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	n := 0
	for _, e := range sp.log[sp.head:] {
		if e.revision > rev {
			break
		}
		n++
	}
	sp.dropLocked(n)
	return sp.head < len(sp.log)
}

// dropLocked drops the n oldest events. A watcher that has not read them must get them from another cache or the store.
func (sp *span) dropLocked(n int) {
	clear(sp.log[sp.head : sp.head+n])
	sp.head += n
	sp.base += int64(n)
	switch {
	case sp.head == len(sp.log):
		sp.log = sp.log[:0]
		sp.head = 0
		if cap(sp.log) > 2*sp.maxEvents {
			sp.log = nil
		}
	case sp.head > len(sp.log)/2:
		sp.log, sp.head = slices.Delete(sp.log, 0, sp.head), 0
	}
}

// parkLocked adds w to the span's idle watchers.
//
// REQUIRES: w has read the whole log.
func (sp *span) parkLocked(w *Watcher) {
	w.cursor = sp.endSeqLocked()
	w.round = sp.round
	w.idleIndex = len(sp.idle)
	sp.idle = append(sp.idle, w)
	sp.maybeClearLocked()
}

func (sp *span) maybeClearLocked() {
	if len(sp.idle) == sp.watchers {
		sp.dropLocked(len(sp.log) - sp.head)
	}
}

// leaveLocked removes w from the span.
func (sp *span) leaveLocked(w *Watcher) {
	if w.idle && w.round == sp.round {
		last := len(sp.idle) - 1
		moved := sp.idle[last]
		sp.idle[w.idleIndex] = moved
		moved.idleIndex = w.idleIndex
		sp.idle[last] = nil
		sp.idle = sp.idle[:last]
	}
	sp.watchers--
	sp.maybeClearLocked()
}
