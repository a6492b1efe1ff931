package mvcc

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Head is the metadata of a version.
type Head struct {
	// Mod, Create, Version and Lease have the meaning that they have in etcd.
	Mod, Create, Version, Lease int64
}

// appendRecord encodes a version of a key as a row of tableData. The encoding is never empty, because an empty row is a
// tombstone.
func appendRecord(dst []byte, h Head, value []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(h.Create))
	dst = binary.AppendUvarint(dst, uint64(h.Version))
	dst = binary.AppendUvarint(dst, uint64(h.Lease))
	return append(dst, value...)
}

// splitRecord decodes rec, a stored version of a key, into its metadata and value. The returned value shares memory
// with rec. The version must not be a tombstone.
func splitRecord(rec []byte, mod int64) (h Head, value []byte, err error) {
	h.Mod = mod
	value = rec
	for _, field := range []*int64{&h.Create, &h.Version, &h.Lease} {
		v, n := binary.Uvarint(value)
		if n <= 0 {
			return Head{}, nil, fmt.Errorf("mvcc: malformed key-value record (%d bytes) at revision %d", len(rec), mod)
		}
		*field = int64(v)
		value = value[n:]
	}
	return h, value, nil
}

// keyValue builds a KeyValue that aliases key and value.
func (h Head) keyValue(key, value []byte) *mvccpb.KeyValue {
	kv := new(mvccpb.KeyValue)
	h.setKeyValue(kv, key, value)
	return kv
}

// cloneKeyValue builds a KeyValue from copies of key and value.
func (h Head) cloneKeyValue(key, value []byte) *mvccpb.KeyValue {
	return h.keyValue(clonePair(key, value))
}

// clonePair returns copies of key and value, which share one allocation with nothing else.
func clonePair(key, value []byte) (keyCopy, valueCopy []byte) {
	buf := bytes.Join([][]byte{key, value}, nil) // Unlike make, Join does not zero the memory first.
	return buf[:len(key):len(key)], buf[len(key):]
}

func (h Head) setKeyValue(kv *mvccpb.KeyValue, key, value []byte) {
	kv.Key = key
	kv.Value = value
	kv.CreateRevision = h.Create
	kv.ModRevision = h.Mod
	kv.Version = h.Version
	kv.Lease = h.Lease
}
