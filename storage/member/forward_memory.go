package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

// A MemoryClaim is the context of a forwarded write. It carries the write's evaluate.Memory.
type MemoryClaim interface {
	context.Context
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

func (unlimitedClaim) AwaitMissing(context.Context) error { return nil }
func (unlimitedClaim) Close()                             {}

// claimFor returns the context in which a forwarded write runs.
func (wp *writePath) claimFor(ctx context.Context) MemoryClaim {
	ctx = evaluate.WithMaxAnswer(ctx, wp.maxAnswerBytes)
	if newClaim := wp.newClaim.Load(); newClaim != nil {
		return (*newClaim)(ctx)
	}
	return unlimitedClaim{ctx}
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
