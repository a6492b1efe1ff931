package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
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
func (wp *writePath) claimFor(ctx context.Context, op evaluate.Op, bytes int) (MemoryClaim, bool) {
	ctx = evaluate.WithMaxAnswer(ctx, wp.maxAnswerBytes)
	newClaim := wp.newClaim.Load()
	if newClaim == nil {
		return unlimitedClaim{ctx}, true
	}
	claim := (*newClaim)(ctx)
	// Only writes of keys come in floods.
	if key := firstChangedKey(op); key != nil && !claim.CountRequest(key, bytes) {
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

const (
	// maxUnreservedKeys is how many keys an answer may have without a reservation. kube-apiserver's answers have one key,
	// and those of etcd's locks have two.
	maxUnreservedKeys = 2
	// reservedKeyBytes is the memory that is reserved for each key of an answer.
	reservedKeyBytes = 512 << 10
)

// reserveAnswer claims the memory for the sequencer's answer. It is too late to refuse a write when its answer arrives.
func (wp *writePath) reserveAnswer(p *group.Proposal) error {
	keys := evaluate.MaxAnswerKeys(p.Op)
	if keys <= maxUnreservedKeys {
		return nil
	}
	return evaluate.MemoryOf(p.Context()).Expect(int(min(keys*reservedKeyBytes, int64(wp.maxAnswerBytes))))
}
