package memory

import (
	"container/list"
	"sync"
)

// A Budget is the memory that all requests share.
type Budget struct {
	totalBytes int

	// mu guards the fields below, and the state of all claims. No other lock is taken while it is held.
	mu           sync.Mutex
	small, large share
	// receivedBytes is the part of large.usedBytes that comes from [Claim.Receive].
	receivedBytes int
}

// share holds the claims of one kind.
type share struct {
	usedBytes int
	waiting   list.List // of *waiter
}

type waiter struct {
	claim   *Claim
	bytes   int
	granted chan struct{}
}

// NewBudget returns a budget of the given size.
func NewBudget(bytes int) *Budget { return &Budget{totalBytes: bytes} }

// TotalBytes returns the size of the budget.
func (b *Budget) TotalBytes() int { return b.totalBytes }

func (b *Budget) maxLargeBytes() int { return b.totalBytes / 4 * 3 }

// UsedBytes returns the sum of all claims.
func (b *Budget) UsedBytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.small.usedBytes + b.large.usedBytes
}

// NumWaiting returns the number of waiting claims.
func (b *Budget) NumWaiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.small.waiting.Len() + b.large.waiting.Len()
}

// HasWaiters reports whether any claim waits.
func (b *Budget) HasWaiters() bool { return b.NumWaiting() > 0 }

// HasSmallWaiters reports whether a small claim waits.
func (b *Budget) HasSmallWaiters() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.small.waiting.Len() > 0
}

// fitsLocked reports whether c can hold the given bytes instead of those that it holds.
func (b *Budget) fitsLocked(c *Claim, bytes int) bool {
	s, growth := c.shareOf(bytes), (bytes-c.heldBytes)*c.copies
	inShare := s.usedBytes + growth
	if s != c.share {
		inShare = s.usedBytes + bytes*c.copies
	}
	inBudget, quarter := b.small.usedBytes+b.large.usedBytes+growth, b.totalBytes-b.maxLargeBytes()
	if s == &b.small {
		return inBudget <= b.totalBytes || inShare <= quarter
	}
	// Requests may overdraw the budget whether they arrive before this claim or after it. Otherwise an answer would wait
	// for the memory of its own request.
	overdraft := min(b.receivedBytes, quarter)
	return inBudget-overdraft <= b.totalBytes && inShare-overdraft <= b.maxLargeBytes()
}

// grantLocked serves the waiting claims that fit.
func (b *Budget) grantLocked() {
	for _, s := range [...]*share{&b.small, &b.large} {
		for e := s.waiting.Front(); e != nil; e = s.waiting.Front() {
			w := e.Value.(*waiter)
			if !b.fitsLocked(w.claim, w.bytes) {
				break
			}
			s.waiting.Remove(e)
			w.claim.holdLocked(w.bytes)
			w.claim.reservedBytes = w.bytes
			close(w.granted)
		}
	}
}
