package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
)

// A key in Pebble consists of a name, called the prefix, and an optional revision. It has one of three forms:
//
//	no revision:        prefix | 0x00
//	sub revision is 0:  prefix | 0x00 | main revision (8 bytes) | 9
//	otherwise:          prefix | 0x00 | main revision (8 bytes) | sub revision (4 bytes) | 13
//
// If a key has a revision, its last byte (9 or 13) is the number of bytes after the 0x00. Keys sort by prefix, and then
// from the newest revision to the oldest. The prefix must not be empty, because Pebble's tables cannot hold such a key.
//
// This is CockroachDB's key layout, with revisions in place of timestamps. So we can reuse the comparer, key schema and
// bloom filters from Pebble's package cockroachkvs.
//
// The layout is part of the file format, and should not be changed.

// AppendPrefix appends the 0x00 terminator to key, which makes it a valid Pebble key with no revision. The result sorts
// before anything that [AppendVersion] returns for the same key.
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

// Prefix returns a valid key without its terminator and revision.
func Prefix(key []byte) []byte { return key[:len(key)-1-int(key[len(key)-1])] }

// Compare orders two engine keys. Versions of the same key sort from newest to oldest.
func Compare(a, b []byte) int { return cockroachkvs.Compare(a, b) }
