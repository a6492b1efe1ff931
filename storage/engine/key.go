package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
)

// An engine key consists of a prefix and an optional version suffix. Keys sort by prefix, and then from the
// newest version to the oldest:
//
//	prefix bytes | 0x00 | main revision, 8 bytes | sub revision, 4 bytes | length
//	             '------+------------- only with a version --------------------'
//
// The sub-revision is omitted if it is 0. The last byte is the length of the suffix, including that byte.
// A key without a suffix ends with the 0x00, so its last byte also gives the right length: 0. A prefix must not be
// empty, because Pebble's tables cannot hold such a key.
//
// CockroachDB uses the same key layout for its wall time and logical time. So Pebble's comparer, columnar key
// schema and bloom filters for CockroachDB work here too (Pebble, cockroachkvs/cockroachkvs.go).
//
// The layout is part of the file format, and should not be changed.

// MaxSuffix is the maximum number of bytes that [AppendVersion] appends to a key, including the 0x00 terminator.
const MaxSuffix = 14

// AppendPrefix turns key into an engine key without a version. The result sorts before every version of key.
func AppendPrefix(key []byte) []byte { return append(key, 0) }

// AppendVersion appends the 0x00 terminator and the revision {main, sub} to key. REQUIRES: main > 0, 0 <= sub < 1<<32.
func AppendVersion(key []byte, main, sub int64) []byte {
	key = append(key, 0)
	key = binary.BigEndian.AppendUint64(key, uint64(main))
	if sub == 0 {
		return append(key, 9)
	}
	key = binary.BigEndian.AppendUint32(key, uint32(sub))
	return append(key, 13)
}

// SplitVersion is the inverse of AppendVersion. The prefix aliases key.
func SplitVersion(key []byte) (prefix []byte, main, sub int64, err error) {
	n := len(key)
	if n == 0 {
		return nil, 0, 0, fmt.Errorf("engine: empty key")
	}
	switch suffix := int(key[n-1]); {
	case suffix == 9 && n > 9:
		return key[:n-10], int64(binary.BigEndian.Uint64(key[n-9:])), 0, nil
	case suffix == 13 && n > 13:
		return key[:n-14], int64(binary.BigEndian.Uint64(key[n-13:])), int64(binary.BigEndian.Uint32(key[n-5:])), nil
	default:
		return nil, 0, 0, fmt.Errorf("engine: key %x has no version", key)
	}
}

// Compare orders two engine keys: by prefix, and then from the newest version to the oldest.
func Compare(a, b []byte) int { return cockroachkvs.Compare(a, b) }
