package member

import (
	"cmp"
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// A MemoryClaim is the context of a forwarded write. It carries the write's evaluate.Memory.
type MemoryClaim interface {
	context.Context
	// CountRequest counts a write of the given first key and size until Close, and reports whether there is memory for it.
	CountRequest(key []byte, bytes int) bool
	// AwaitMissing waits for the memory that the write lacked when it failed with evaluate.ErrNoMemory.
	AwaitMissing(ctx context.Context) error
	// Close gives the memory back.
	Close()
}

// LimitMemory makes the writes that other members forward take their memory from claims. By default it is unlimited.
func (m *Member) LimitMemory(newClaim func(context.Context) MemoryClaim) {
	m.writes.newClaim.Store(&newClaim)
}

type unlimitedClaim struct{ context.Context }

func (unlimitedClaim) CountRequest([]byte, int) bool      { return true }
func (unlimitedClaim) AwaitMissing(context.Context) error { return nil }
func (unlimitedClaim) Close()                             {}

// claimFor returns the context in which a forwarded write of the given size runs, or false if there is no memory for it.
func (wp *writePath) claimFor(ctx context.Context, w sentWrite, bytes int) (MemoryClaim, bool) {
	ctx = evaluate.WithMaxAnswer(ctx, min(cmp.Or(w.maxAnswerBytes, wp.maxAnswerBytes), wp.maxAnswerBytes))
	newClaim := wp.newClaim.Load()
	if newClaim == nil {
		return unlimitedClaim{ctx}, true
	}
	claim := (*newClaim)(ctx)
	// Only writes of keys come in floods.
	if key := firstChangedKey(w.op); key != nil && !claim.CountRequest(key, bytes) {
		claim.Close()
		return nil, false
	}
	return claim, true
}

// ShrinkCache gives half of the block cache back to the operating system. The cache grows again if it is needed.
func (m *Member) ShrinkCache() {
	if m.env.Hold() {
		defer m.env.Release()
		m.state.ShrinkCache()
	}
}

// It is too late to refuse a write when its answer arrives, and the answer's size is unknown before. So a member claims a
// little memory, and sends that size as a limit. If the answer would exceed it, the write has no effect. The member then
// claims what the sequencer has estimated, and sends the write again.
const (
	// maxUnreservedKeys is how many keys an answer may have without a limit. kube-apiserver's answers have one key, and
	// those of etcd's locks have two.
	maxUnreservedKeys = 2
	// firstAnswerBytes is the first limit. The gateway grants a claim of this size at once.
	firstAnswerBytes = 64 << 10
	// answerGrowth is the least factor between one limit and the next.
	answerGrowth = 4
	// A limit exceeds the estimate by 1/estimateSlack, for later operations and for writes in the meantime.
	estimateSlack = 8
	// reservedKeyBytes is the memory that is reserved for each key of an answer, if the sequencer takes no limit.
	reservedKeyBytes = 512 << 10
)

// answerRoom is the memory that a member claims for the answer to a forwarded write. The zero value claims none.
type answerRoom struct {
	bytes int
	// isLimit is set if the sequencer is told to stay within bytes.
	isLimit bool
}

// firstRoom returns the room for the first attempt at a write.
func (wp *writePath) firstRoom(op evaluate.Op) answerRoom {
	if evaluate.MaxAnswerKeys(op) <= maxUnreservedKeys {
		return answerRoom{}
	}
	return wp.roomOf(firstAnswerBytes)
}

// nextRoom returns the room for another attempt at a write that has failed with err, or false if err is final.
func (wp *writePath) nextRoom(op evaluate.Op, last answerRoom, err error) (answerRoom, bool) {
	switch {
	case !last.isLimit:
	case errors.Is(err, evaluate.ErrAnswerTooLong):
		bytes := last.bytes * answerGrowth
		if estimate, ok := errors.AsType[*evaluate.AnswerSizeError](err); ok {
			bytes = max(bytes, estimate.Bytes+estimate.Bytes/estimateSlack)
		}
		return wp.roomOf(bytes), true
	case errors.Is(err, peerapi.ErrUnknownMethod):
		// The sequencer runs the previous release.
		return answerRoom{bytes: int(min(evaluate.MaxAnswerKeys(op)*reservedKeyBytes, int64(wp.maxAnswerBytes)))}, true
	}
	return answerRoom{}, false
}

func (wp *writePath) roomOf(bytes int) answerRoom {
	return answerRoom{bytes: min(bytes, wp.maxAnswerBytes), isLimit: bytes < wp.maxAnswerBytes}
}
