package pbencode

import (
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// The tags of the fields of mvccpb.KeyValue, as fixed by etcd's protocol. Each fits into one byte.
const (
	KVKey     = 1<<3 | 2
	KVCreate  = 2 << 3
	KVMod     = 3 << 3
	KVVersion = 4 << 3
	KVValue   = 5<<3 | 2
	KVLease   = 6 << 3
)

// The tags of the fields of mvccpb.Event.
const (
	eventType   = 1 << 3
	eventKV     = 2<<3 | 2
	eventPrevKV = 3<<3 | 2
)

// SizeNum returns the encoded size of a varint field, which is omitted if v is 0.
func SizeNum(v uint64) int {
	if v == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(v)
}

// SizeBytes returns the encoded size of a field of n bytes. An empty field takes no space.
func SizeBytes(n int) int {
	if n == 0 {
		return 0
	}
	return SizeField(n)
}

// SizeField is like SizeBytes, but counts the tag and length even if n is 0.
func SizeField(n int) int { return 1 + protowire.SizeVarint(uint64(n)) + n }

// SizeKV returns the size of a KeyValue without tag and length.
func SizeKV(kv *mvccpb.KeyValue) int {
	return SizeBytes(len(kv.Key)) + SizeNum(uint64(kv.CreateRevision)) + SizeNum(uint64(kv.ModRevision)) +
		SizeNum(uint64(kv.Version)) + SizeBytes(len(kv.Value)) + SizeNum(uint64(kv.Lease))
}

// AppendNum appends a varint field, unless v is 0.
func AppendNum(b []byte, tag byte, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(append(b, tag), v)
}

// AppendHead appends the tag and the length prefix for a field of n bytes.
func AppendHead(b []byte, tag byte, n int) []byte {
	return protowire.AppendVarint(append(b, tag), uint64(n))
}

// largeValue is the minimum size of a large value. [Event] preallocates no room for a large value, and lets append()
// grow the buffer. This is faster, because make() zeroes the memory first and append() does not. Keys with a lease are
// an exception: the lease is encoded after the value, and could make the buffer grow a second time.
const largeValue = 16 << 10

// Event encodes the fields of ev, except PrevKv. It also returns a copy of ev.Kv that shares no memory with ev.
func Event(ev *mvccpb.Event) ([]byte, *mvccpb.KeyValue) {
	size := SizeKV(ev.Kv)
	reserveBytes := SizeNum(uint64(ev.Type)) + SizeField(size)
	if len(ev.Kv.Value) >= largeValue && ev.Kv.Lease == 0 {
		reserveBytes -= len(ev.Kv.Value)
	}
	b := make([]byte, 0, reserveBytes)
	b = AppendNum(b, eventType, uint64(ev.Type))
	b = AppendHead(b, eventKV, size)
	kv := &mvccpb.KeyValue{
		CreateRevision: ev.Kv.CreateRevision, ModRevision: ev.Kv.ModRevision,
		Version: ev.Kv.Version, Lease: ev.Kv.Lease,
	}
	b, kv.Key, kv.Value = appendKV(b, ev.Kv)
	return b, kv
}

// WithPrevious returns a copy of an encoded event with prev as its PrevKv.
func WithPrevious(event []byte, prev *mvccpb.KeyValue) []byte {
	size := SizeKV(prev)
	b := make([]byte, 0, len(event)+SizeField(size))
	b = append(b, event...)
	b = AppendHead(b, eventPrevKV, size)
	b, _, _ = appendKV(b, prev)
	return b
}

// AppendKV appends a KeyValue without tag and length.
func AppendKV(b []byte, kv *mvccpb.KeyValue) []byte {
	b, _, _ = appendKV(b, kv)
	return b
}

// appendKV is like AppendKV, and also returns the key and value as slices of the encoding. If b has to grow, these
// slices may point into its old array.
func appendKV(b []byte, kv *mvccpb.KeyValue) (to, key, value []byte) {
	b, key = appendBytes(b, KVKey, kv.Key)
	b = AppendNum(b, KVCreate, uint64(kv.CreateRevision))
	b = AppendNum(b, KVMod, uint64(kv.ModRevision))
	b = AppendNum(b, KVVersion, uint64(kv.Version))
	b, value = appendBytes(b, KVValue, kv.Value)
	b = AppendNum(b, KVLease, uint64(kv.Lease))
	return b, key, value
}

func appendBytes(b []byte, tag byte, v []byte) (to, at []byte) {
	if len(v) == 0 {
		return b, nil
	}
	b = AppendHead(b, tag, len(v))
	n := len(b)
	b = append(b, v...)
	return b, b[n:len(b):len(b)]
}
