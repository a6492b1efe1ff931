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
	// bytes is the event's approximate size in memory.
	bytes int
	// unshared is set if the event was read for one watcher, and no other watcher uses it.
	unshared bool

	// prev is the key's previous version, if it is attached.
	prev atomic.Pointer[mvccpb.KeyValue]
	// lacksPrev is set once the store has been found to have no previous version.
	lacksPrev atomic.Bool
}

// newEvent returns an event that shares the key and value of ev.
func newEvent(ev *mvccpb.Event) *Event {
	// Do not keep ev.Kv itself. It might be allocated together with other events, and would pin their values.
	kv := &mvccpb.KeyValue{
		Key: ev.Kv.Key, Value: ev.Kv.Value,
		CreateRevision: ev.Kv.CreateRevision, ModRevision: ev.Kv.ModRevision, Version: ev.Kv.Version, Lease: ev.Kv.Lease,
	}
	return &Event{kind: ev.Type, kv: kv, revision: kv.ModRevision, bytes: versionBytes(kv)}
}

// versionBytes returns the approximate memory of a version in an event.
func versionBytes(kv *mvccpb.KeyValue) int { return len(kv.Key) + len(kv.Value) + eventOverhead }

// Type tells a put from a deletion.
func (e *Event) Type() mvccpb.Event_EventType { return e.kind }

// KV returns the key's new version. The caller must not modify it.
func (e *Event) KV() *mvccpb.KeyValue { return e.kv }

// Wire returns a copy of the event as an encoded mvccpb.Event without PrevKv. The result has no field tag or length
// prefix.
func (e *Event) Wire() []byte { return e.encode(nil) }

func (e *Event) encode(prev *mvccpb.KeyValue) []byte {
	ev := pbencode.NewEvent(e.kind, e.kv, prev)
	return ev.Append(make([]byte, 0, ev.Size()))
}

// Revision returns the event's main revision.
func (e *Event) Revision() int64 { return e.revision }

// creates reports whether the event created its key.
func (e *Event) creates() bool {
	return e.kind == mvccpb.Event_PUT && e.kv.CreateRevision == e.kv.ModRevision
}
