package memory

import (
	"context"
	"errors"
	"sync/atomic"
)

// FreeBytes is the size up to which a claim is not counted. The limits on requests in flight bound such claims.
const FreeBytes = 64 << 10

// retryFactor is how much more a large claim reserves than it has failed to get. It limits the wasted attempts.
const retryFactor = 4

var (
	// ErrShort means that other claims hold the memory. The caller may wait for it.
	ErrShort = errors.New("memory: the budget is in use")
	// ErrTooLarge means that a claim would not fit even if it were alone.
	ErrTooLarge = errors.New("memory: the claim exceeds the budget")
)

// A Claim is the memory of one request. Its methods take the size of the request's data as a whole, not an increment.
type Claim struct {
	budget *Budget
	// copies is how often the data is in memory at the peak. The budget is charged for each copy.
	copies int
	// maxSmallBytes is the size up to which the claim is small.
	maxSmallBytes int
	// isUsed is set once the claim has exceeded FreeBytes.
	isUsed   atomic.Bool
	isClosed atomic.Bool

	// Budget.mu guards the fields below.

	// share is nil while the claim holds nothing.
	share     *share
	heldBytes int
	// isReceived is set if heldBytes counts in Budget.receivedBytes.
	isReceived bool
	// neededBytes is the part of heldBytes that the request has asked for.
	neededBytes int
	// reservedBytes is the size that the last wait has obtained.
	reservedBytes int
	// missingBytes is the size to wait for after ErrShort, or 0.
	missingBytes int
}

// Open prepares a zero Claim. The request keeps the given number of copies of its data.
func (c *Claim) Open(b *Budget, copies, maxSmallBytes int) {
	c.budget, c.copies, c.maxSmallBytes = b, copies, maxSmallBytes
}

// MaxBytes returns the largest size that the claim can get.
func (c *Claim) MaxBytes() int { return c.budget.maxLargeBytes() / c.copies }

func (c *Claim) shareOf(bytes int) *share {
	if bytes <= c.maxSmallBytes {
		return &c.budget.small
	}
	return &c.budget.large
}

func (c *Claim) lock() {
	c.isUsed.Store(true) // NB: set this before reading isClosed. Close does the reverse.
	c.budget.mu.Lock()
}

func (c *Claim) unlock() {
	c.budget.grantLocked()
	c.budget.mu.Unlock()
}

func (c *Claim) holdLocked(bytes int) {
	if c.share != nil {
		c.share.usedBytes -= c.heldBytes * c.copies
	}
	if c.isReceived {
		c.budget.receivedBytes -= c.heldBytes * c.copies
	}
	c.share, c.heldBytes, c.isReceived = nil, 0, false
	if bytes > 0 && !c.isClosed.Load() {
		c.share, c.heldBytes = c.shareOf(bytes), bytes
		c.share.usedBytes += bytes * c.copies
	}
}

// Need grows the claim to the given size, without waiting. It returns [ErrShort] or [ErrTooLarge] if it cannot.
func (c *Claim) Need(bytes int) error {
	switch {
	case bytes <= FreeBytes:
		return nil
	case bytes > c.MaxBytes():
		return ErrTooLarge
	case bytes <= c.maxSmallBytes:
		return c.grow(bytes, min(2*bytes, c.maxSmallBytes))
	}
	return c.grow(bytes, retryFactor*bytes)
}

// Expect is like Need, for an upper bound that is known in advance. It takes at most MaxBytes.
func (c *Claim) Expect(bytes int) error {
	if bytes <= FreeBytes {
		return nil
	}
	return c.grow(min(bytes, c.MaxBytes()), bytes)
}

func (c *Claim) grow(bytes, retryBytes int) error {
	c.lock()
	defer c.unlock()
	if bytes > c.heldBytes {
		// A claim that has begun to grow may pass the waiting ones, because its work would be lost otherwise.
		s := c.shareOf(bytes)
		if c.isClosed.Load() || s != c.share && s.waiting.Len() > 0 || !c.budget.fitsLocked(c, bytes) {
			c.missingBytes = retryBytes
			return ErrShort
		}
		c.holdLocked(bytes)
	}
	c.neededBytes = max(c.neededBytes, bytes)
	return nil
}

// Force grows the claim to the size of data that exists already, even if that overdraws the budget.
func (c *Claim) Force(bytes int) {
	if bytes <= FreeBytes {
		return
	}
	c.lock()
	defer c.unlock()
	c.neededBytes = max(c.neededBytes, bytes)
	c.holdLocked(max(c.heldBytes, bytes))
}

// Receive grows the claim for a request that is arriving, and reports whether it could. Such a request cannot wait. So
// it may exceed the share of large claims, by a quarter of the budget.
//
// REQUIRES: the claim is never small.
func (c *Claim) Receive(bytes int) bool {
	if bytes <= FreeBytes {
		return true
	}
	c.lock()
	defer c.unlock()
	if c.budget.large.usedBytes+(bytes-c.heldBytes)*c.copies > c.budget.totalBytes {
		return false
	}
	c.holdLocked(bytes)
	c.isReceived = true
	c.budget.receivedBytes += c.heldBytes * c.copies
	return true
}

// MissingBytes returns the size to pass to Wait after [ErrShort], and otherwise 0.
func (c *Claim) MissingBytes() int {
	if !c.isUsed.Load() {
		return 0
	}
	c.lock()
	defer c.unlock()
	return c.missingBytes
}

// Wait gives back what the claim holds, and waits for the given size, or for MaxBytes if that is less.
func (c *Claim) Wait(ctx context.Context, bytes int) error {
	w := &waiter{claim: c, bytes: min(bytes, c.MaxBytes()), granted: make(chan struct{})}
	s := c.shareOf(w.bytes)
	c.lock()
	c.releaseLocked()
	e := s.waiting.PushBack(w)
	c.unlock()
	select {
	case <-w.granted:
		return nil
	case <-ctx.Done():
		c.lock()
		defer c.unlock()
		s.waiting.Remove(e)
		c.releaseLocked()
		return ctx.Err()
	}
}

// Rewind returns the claim to what the last Wait has obtained. The request must have dropped its data.
func (c *Claim) Rewind() {
	if c.isUsed.Load() {
		c.lock()
		defer c.unlock()
		c.neededBytes, c.missingBytes = 0, 0
		c.holdLocked(c.reservedBytes)
	}
}

// Trim gives back what the claim has reserved but not needed. It reports whether anything is left.
func (c *Claim) Trim() bool {
	if !c.isUsed.Load() {
		return false
	}
	c.lock()
	defer c.unlock()
	c.reservedBytes = 0
	c.holdLocked(c.neededBytes)
	return c.heldBytes > 0
}

// Resize sets the claim to the true size of its data, even if that overdraws the budget.
func (c *Claim) Resize(bytes int) {
	if bytes <= FreeBytes {
		if !c.isUsed.Load() {
			return
		}
		bytes = 0
	}
	c.lock()
	defer c.unlock()
	c.releaseLocked()
	c.neededBytes = bytes
	c.holdLocked(bytes)
}

func (c *Claim) releaseLocked() {
	c.neededBytes, c.reservedBytes, c.missingBytes = 0, 0, 0
	c.holdLocked(0)
}

// Close gives everything back for good. An abandoned request that still runs gets no more memory.
func (c *Claim) Close() {
	c.isClosed.Store(true)
	c.Resize(0)
}
