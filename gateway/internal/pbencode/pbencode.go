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

// AppendKV appends a KeyValue without tag and length.
func AppendKV(b []byte, kv *mvccpb.KeyValue) []byte {
	return appendAfterValue(append(appendBeforeValue(b, kv), kv.Value...), kv)
}

// appendBeforeValue appends the encoding of kv up to the first byte of its value.
func appendBeforeValue(b []byte, kv *mvccpb.KeyValue) []byte {
	if len(kv.Key) > 0 {
		b = append(AppendHead(b, KVKey, len(kv.Key)), kv.Key...)
	}
	b = AppendNum(b, KVCreate, uint64(kv.CreateRevision))
	b = AppendNum(b, KVMod, uint64(kv.ModRevision))
	b = AppendNum(b, KVVersion, uint64(kv.Version))
	if len(kv.Value) > 0 {
		b = AppendHead(b, KVValue, len(kv.Value))
	}
	return b
}

func appendAfterValue(b []byte, kv *mvccpb.KeyValue) []byte {
	return AppendNum(b, KVLease, uint64(kv.Lease))
}
