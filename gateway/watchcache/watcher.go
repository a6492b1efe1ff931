package watchcache

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Watch describes the events that a watcher wants.
type Watch struct {
	// Key and End are etcd's key and range_end. The caller must not modify them after calling Stream.Add.
	Key, End []byte
	// Start is the first revision to watch. Zero means the revision after the current one.
	Start int64
	// NoPut filters out puts. NoDelete filters out deletions.
	NoPut, NoDelete bool
	// Previous declares that the watcher needs PrevKv. Setting it does not add PrevKv to the events, so the caller must
	// also call Hub.Previous for each event.
	Previous bool
	// Owner is opaque to the hub. Watcher.Owner returns it.
	Owner any
}

// Watcher is one watch of a Stream.
type Watcher struct {
	stream            *Stream
	key, end          []byte
	start             int64 // 0 if the watch began at the current revision
	noPut, noDelete   bool
	previous, removed bool
	owner             any
	streamIndex       int // index in stream.watchers

	// next is the first revision that the watcher has not received.
	next int64
	// lastDelivered is the revision of the last delivery. Only Watcher.check uses it.
	lastDelivered int64
	// span supplies the watcher's live events. It is nil while the watcher is catching up.
	span *span
	// started is set once the watcher has passed the check that its start revision is not compacted.
	started bool
	// idle is set when the watcher has read all available events. The stream clears the flag when it notices that new
	// events have arrived.
	idle bool
	// awaitedBulk is set while the watcher waits for the hub to read a bulk delete's events from the store.
	awaitedBulk *bulk
	// isPaused is set from a refused read of the store until Stream.Resume.
	isPaused bool
	// largeRevision is normally 0. If the hub cannot load the watcher's next revision into memory, this field holds
	// that revision, and its events must be read with Stream.ReadLarge.
	largeRevision int64

	// cursor is the sequence number of the next event to read from span.log.
	//
	// While the watcher is waiting for new events, span.mu guards this field and the next two.
	cursor int64
	// round is the value of span.round when the watcher became idle. If the two values differ, the span has since
	// emptied its list of idle watchers.
	round uint64
	// idleIndex is the watcher's index in the list span.idle. The index is valid only while Watcher.round equals
	// span.round.
	idleIndex int

	// queued is set while the watcher is in the stream's inbox. Stream.mu guards it.
	queued bool
	// queuedFrom is a lower bound on the revisions of a queued watcher's unread events. Stream.mu guards it.
	queuedFrom int64
}

// Owner returns the Owner value that was passed to [Stream.Add].
func (w *Watcher) Owner() any { return w.owner }

func (w *Watcher) wants(e *Event) bool {
	if e.kind == mvccpb.Event_DELETE {
		return !w.noDelete
	}
	return !w.noPut
}

// check panics if the events of d are not in revision order, or repeat a revision that was already delivered to w.
func (w *Watcher) check(d *Delivery) {
	last := w.lastDelivered
	for _, e := range d.Events {
		if e.revision <= w.lastDelivered || e.revision < last || e.revision < w.start {
			panic(fmt.Sprintf("watchcache: event at revision %d is out of order or repeated: previous event %d, last "+
				"delivered revision %d, watch start revision %d", e.revision, last, w.lastDelivered, w.start))
		}
		last = e.revision
	}
	if d.Compacted == 0 && d.Revision < last {
		panic(fmt.Sprintf("watchcache: a delivery reaches revision %d, but claims to end at revision %d", last, d.Revision))
	}
	w.lastDelivered = max(last, d.Revision)
}
