package watchcache

import (
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
)

// eventOverhead is how many bytes an event uses in addition to its key and value.
const eventOverhead = 200

// Event is one change of one key, shared by all watchers. It is immutable, except for the previous
// value, which is attached lazily.
type Event struct {
	kind     mvccpb.Event_EventType
	kv       *mvccpb.KeyValue
	revision int64
	// wire is the encoded event without PrevKv. The key and value in kv point into it.
	wire []byte
	// bytes is the event's approximate size in memory.
	bytes int
	// unshared is set if the event was read for one watcher, and no other watcher uses it.
	unshared bool

	// prev is the key's previous version, if known. It is cleared once wireWithPrev holds that version in encoded form.
	prev atomic.Pointer[mvccpb.KeyValue]
	// wireWithPrev caches the event's encoding for watchers that want PrevKv.
	wireWithPrev atomic.Pointer[[]byte]
	// attachedBytes is this event's share of attachments.bytes, the memory used for previous values. It is guarded by
	// attachments.mu.
	attachedBytes int64
}

// newEvent encodes an event. It copies the key and value, so that the event does not pin its log entry.
func newEvent(ev *mvccpb.Event) *Event {
	encoded, kv := pbencode.Event(ev)
	size := len(kv.Key) + len(kv.Value) + eventOverhead
	return &Event{kind: ev.Type, kv: kv, revision: kv.ModRevision, wire: encoded, bytes: size}
}

// Wire returns the event as an encoded mvccpb.Event without PrevKv. The result has no field tag or length
// prefix. The caller must not modify it.
func (e *Event) Wire() []byte { return e.wire }

// Revision returns the event's main revision.
func (e *Event) Revision() int64 { return e.revision }

// creates reports whether the event created its key.
func (e *Event) creates() bool {
	return e.kind == mvccpb.Event_PUT && e.kv.CreateRevision == e.kv.ModRevision
}
