package pbencode

import (
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// The tags of the fields of mvccpb.Event.
const (
	eventType   = 1 << 3
	eventKV     = 2<<3 | 2
	eventPrevKV = 3<<3 | 2
)

// MinSharedBytes is the size from which [Event.AppendSharing] does not copy a value.
const MinSharedBytes = 2 << 10

// Event is an mvccpb.Event that is ready to be encoded. It points to its versions, which must not be modified.
type Event struct {
	kv, prev *mvccpb.KeyValue
	// kvBytes and prevBytes are the results of SizeKV.
	kvBytes, prevBytes int
	kind               mvccpb.Event_EventType
}

// NewEvent returns an event. prev may be nil.
func NewEvent(kind mvccpb.Event_EventType, kv, prev *mvccpb.KeyValue) Event {
	e := Event{kind: kind, kv: kv, prev: prev, kvBytes: SizeKV(kv)}
	if prev != nil {
		e.prevBytes = SizeKV(prev)
	}
	return e
}

// Size returns the size of the encoding, without tag and length.
func (e Event) Size() int {
	n := SizeNum(uint64(e.kind)) + SizeField(e.kvBytes)
	if e.prev != nil {
		n += SizeField(e.prevBytes)
	}
	return n
}

// Shared returns the number and the total size of the values that AppendSharing does not copy.
func (e Event) Shared() (values, bytes int) {
	for _, kv := range [...]*mvccpb.KeyValue{e.kv, e.prev} {
		if n := len(kv.GetValue()); n >= MinSharedBytes {
			values++
			bytes += n
		}
	}
	return values, bytes
}

// Append appends the encoding, without tag and length.
func (e Event) Append(b []byte) []byte { return e.AppendSharing(b, nil) }

// AppendSharing is like Append, but leaves out large values. It calls share with each, and with the length of b at which
// the value belongs. If share is nil, all values are copied.
func (e Event) AppendSharing(b []byte, share func(at int, value []byte)) []byte {
	b = AppendNum(b, eventType, uint64(e.kind))
	b = appendSharing(AppendHead(b, eventKV, e.kvBytes), e.kv, share)
	if e.prev != nil {
		b = appendSharing(AppendHead(b, eventPrevKV, e.prevBytes), e.prev, share)
	}
	return b
}

func appendSharing(b []byte, kv *mvccpb.KeyValue, share func(at int, value []byte)) []byte {
	if share == nil || len(kv.Value) < MinSharedBytes {
		return AppendKV(b, kv)
	}
	b = appendBeforeValue(b, kv)
	share(len(b), kv.Value)
	return appendAfterValue(b, kv)
}
