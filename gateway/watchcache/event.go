package watchcache

import (
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/pbencode"
)

// eventOverhead is how many bytes an event uses in addition to its key and value.
const eventOverhead = 200

// Event is one change of one key, shared by all watchers. It is immutable, except for the previous
// value, which is attached lazily.
type Event struct {
	plain    plainEvent
	revision int64
	// wire is the encoded event without PrevKv. The key and value in plain.Kv point into it.
	wire []byte
	// bytes is the approximate memory of the event.
	bytes int
	// single is set if the event was read for one watcher, and no other watcher uses it.
	single bool

	// prev is the key's previous version, if known. It is cleared once wireWithPrev holds that version in encoded form.
	prev atomic.Pointer[mvccpb.KeyValue]
	// wireWithPrev caches the event's encoding for watchers that want PrevKv.
	wireWithPrev atomic.Pointer[[]byte]
	// attached is how many bytes this event counts toward the memory limit for previous values. attachments.mu guards
	// it.
	attached int64
}

// plainEvent is an mvccpb.Event without PrevKv.
type plainEvent struct {
	Type mvccpb.Event_EventType
	Kv   *mvccpb.KeyValue
}

// noPrevious is a sentinel that means that an event has no previous value.
var noPrevious = &mvccpb.KeyValue{}

// newEvent encodes an event. It copies the key and value, so that the event does not pin its log entry.
func newEvent(ev *mvccpb.Event) *Event {
	encoded, kv := pbencode.Event(ev)
	e := &Event{
		plain:    plainEvent{ev.Type, kv},
		revision: kv.ModRevision,
		wire:     encoded,
	}
	e.bytes = len(kv.Key) + len(kv.Value) + eventOverhead
	return e
}

// Wire returns the event as an encoded mvccpb.Event without PrevKv. The result has no field tag or length
// prefix. The caller must not modify it.
func (e *Event) Wire() []byte { return e.wire }

// Revision returns the event's main revision.
func (e *Event) Revision() int64 { return e.revision }

// creates reports whether the event created its key.
func (e *Event) creates() bool {
	return e.plain.Type == mvccpb.Event_PUT && e.plain.Kv.CreateRevision == e.plain.Kv.ModRevision
}

// previousLocks is the number of locks in Hub.previousMu. It limits the concurrent reads of previous values.
const previousLocks = 64

// WithPrevious is like Event.Wire, but includes PrevKv. PrevKv is omitted if the key is new or its previous value is
// compacted. WithPrevious may read from the store.
func (h *Hub) WithPrevious(e *Event) ([]byte, error) {
	// As in etcd, omit a compacted PrevKv. NB: do so even if it is cached, or the answer would depend on the cache.
	if e.creates() || e.revision-1 < h.source.Compacted() {
		return e.wire, nil
	}
	if full := e.wireWithPrev.Load(); full != nil {
		return *full, nil
	}
	prev := e.prev.Load()
	if prev == nil {
		// Only the first watcher of e reads the store. The others reuse its result.
		mu := &h.previousMu[e.revision%previousLocks]
		mu.Lock()
		defer mu.Unlock()
		if full := e.wireWithPrev.Load(); full != nil {
			return *full, nil
		}
		var err error
		if prev, err = h.readPrevious(e); err != nil {
			return nil, err
		}
	}
	if prev == noPrevious {
		e.wireWithPrev.Store(&e.wire)
		return e.wire, nil
	}
	full := pbencode.WithPrevious(e.wire, prev)
	if !e.single {
		h.attachments.setFull(e, full)
	}
	return full, nil
}

// readPrevious reads the previous value from the store. As in etcd, a compacted value counts as
// absent.
func (h *Hub) readPrevious(e *Event) (*mvccpb.KeyValue, error) {
	h.previousRead.Add(1)
	prev, err := h.source.Previous(e.plain.Kv.Key, e.revision)
	switch {
	case err != nil && e.revision-1 < h.source.Compacted():
		return noPrevious, nil
	case err != nil:
		return nil, fmt.Errorf("watchcache: cannot read the previous value for the event at revision %d: %w", e.revision, err)
	case prev == nil:
		return noPrevious, nil
	}
	return prev, nil
}
