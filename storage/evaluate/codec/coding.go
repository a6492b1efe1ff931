package codec

import (
	"encoding/binary"
	"errors"
	"slices"
)

// ErrMalformed means that the input is invalid, or uses an unknown version of the format.
var ErrMalformed = errors.New("malformed encoding")

// The minimum encoded sizes of list elements. decoder.count uses them to reject impossible list lengths.
const (
	minRemaining        = 2
	minGrant            = 2
	minLease            = 1
	minImportedRevision = 2
	minImportedChange   = 3
	minRecord           = 3
	minCompare          = 6
	minBranchOp         = 4
	minResult           = 2
	minKV               = 6
)

const (
	// maxPrealloc limits the capacity that is allocated for a list before its elements are read.
	maxPrealloc = 1024
	// kvBlock is how many KeyValues are allocated together.
	kvBlock = 64
)

func flag(on bool, bit byte) byte {
	if on {
		return bit
	}
	return 0
}

func appendInt(b []byte, v int64) []byte { return binary.AppendUvarint(b, uint64(v)) }

func appendBytes(b, s []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// grow preallocates room for n elements if list is nil. It caps n, because n may be corrupt.
func grow[T any](list []T, n int) []T {
	if list == nil {
		return slices.Grow(list, min(n, maxPrealloc))
	}
	return list
}
