package evaluate

import (
	"context"
	"errors"
	"math"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ErrNoMemory means that other requests hold the memory that the answer needs. The request had no effect.
var ErrNoMemory = errors.New("evaluate: the memory for responses is in use")

// Memory is the memory of one request. Its methods take the size of the whole answer, and do not block.
type Memory interface {
	// Need asks for the memory of a growing answer. It returns ErrNoMemory, or ErrAnswerTooLong if waiting cannot help.
	Need(bytes int) error
	// Expect is like Need, for an upper bound. It does not return ErrAnswerTooLong.
	Expect(bytes int) error
	// Resize reports the size of an answer that exists already.
	Resize(bytes int)
}

// A Pinner is a [Memory] that also counts the request's own bytes. A queue that may keep a request after its caller has left
// must pin it.
type Pinner interface {
	// Pin keeps the request counted until the matching call of Unpin.
	Pin()
	Unpin()
}

// MemoryKey is the key under which a context carries a [Memory].
type MemoryKey struct{}

// MemoryOf returns the memory of a request. It is unlimited if the context carries none.
func MemoryOf(ctx context.Context) Memory {
	if m, ok := ctx.Value(MemoryKey{}).(Memory); ok {
		return m
	}
	return unlimitedMemory{}
}

type unlimitedMemory struct{}

func (unlimitedMemory) Need(int) error   { return nil }
func (unlimitedMemory) Expect(int) error { return nil }
func (unlimitedMemory) Resize(int)       {}

const (
	// footprintStep is the unit in which an answer asks for memory. The first one is free.
	footprintStep = 64 << 10
	// kvOverhead is the memory of a KeyValue beside its key and value, including the pointers to it on its way out.
	kvOverhead = 256
	// maxCopiedBytes is the size up to which values are copied when a list is encoded.
	maxCopiedBytes = 1 << 10
)

// footprint is the memory that an answer has taken so far, in bytes.
type footprint int

func (f *footprint) grow(ctx context.Context, bytes int) error {
	before := int(*f) / footprintStep
	*f += footprint(bytes)
	if steps := int(*f) / footprintStep; steps > before {
		return MemoryOf(ctx).Need((steps + 1) * footprintStep)
	}
	return nil
}

func kvFootprint(kv *mvccpb.KeyValue) int {
	return kvOverhead + 2*len(kv.Key) + len(kv.Value) + min(len(kv.Value), maxCopiedBytes)
}

// MaxAnswerKeys returns an upper bound on the keys in the answer to op, or math.MaxInt32 if there is none.
func MaxAnswerKeys(op Op) int64 {
	switch op := op.(type) {
	case *Put:
		if op.PrevKV {
			return 1
		}
	case *DeleteRange:
		if op.PrevKV {
			if len(op.End) > 0 {
				return math.MaxInt32
			}
			return 1
		}
	case *Range:
		switch {
		case op.CountOnly:
		case len(op.End) == 0:
			return 1
		case op.Limit > 0:
			return min(op.Limit, math.MaxInt32)
		default:
			return math.MaxInt32
		}
	case *Txn:
		var keys [2]int64
		for i, branch := range [...][]Op{op.Success, op.Failure} {
			for _, o := range branch {
				keys[i] += MaxAnswerKeys(o)
			}
		}
		return min(max(keys[0], keys[1]), math.MaxInt32)
	}
	return 0
}
