package memory

import (
	"container/list"
	"context"
	"errors"
	"sync/atomic"
)

// FreeBytes is the size up to which a claim is not counted. The limits on requests in flight bound such claims.
const FreeBytes = 64 << 10

// freeWatchBytes replaces FreeBytes for watches, of which there are many more.
const freeWatchBytes = 32 << 10

// borrowShare limits a loan to 1/borrowShare of the spare memory that is free. So loans shrink as a crowd grows.
const borrowShare = 4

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
	// client is nil if the connection is unknown.
	client *Client
	// copies is how often the data is in memory at the peak. The budget is charged for each copy.
	copies int
	// maxSmallBytes is the size up to which the claim is small.
	maxSmallBytes int
	isWatch       bool
	// lag is how far the client is behind a prompt reader, in nanoseconds.
	lag atomic.Int64
	// isUsed is set once the claim has exceeded FreeBytes.
	isUsed   atomic.Bool
	isClosed atomic.Bool

	// Budget.mu guards the fields below.

	flow      uint64
	kind      kind
	heldBytes int
	// waiting is the claim's element in Budget.waiting, or nil.
	waiting *list.Element
	// neededBytes is the part of heldBytes that the request has asked for.
	neededBytes int
	// reservedBytes is the size that the last wait has obtained.
	reservedBytes int
	// missingBytes is the size to wait for after ErrShort, or 0.
	missingBytes int
}

// Open prepares a zero Claim. The request keeps the given number of copies of its data.
func (c *Claim) Open(b *Budget, copies, maxSmallBytes int) {
	c.budget = b
	c.copies = copies
	c.maxSmallBytes = maxSmallBytes
}

// SetClient names the connection that the claim belongs to. REQUIRES: the claim has not been used.
func (c *Claim) SetClient(client *Client) { c.client = client }

// OpenWatch is like Open, for a stream of watches. client may be nil.
func (c *Claim) OpenWatch(b *Budget, client *Client, copies, maxSmallBytes int) {
	c.Open(b, copies, maxSmallBytes)
	c.client = client
	c.isWatch = true
	if client != nil {
		c.lag.Store(client.watchLag.Load())
	}
}

// IsFree reports whether the given size is too small to be counted.
func (c *Claim) IsFree(bytes int) bool {
	return bytes <= freeWatchBytes || (bytes <= FreeBytes && !c.isWatch)
}

// MaxBytes returns the largest size that the claim can get.
func (c *Claim) MaxBytes() int { return c.budget.maxLargeBytes() / c.copies }

func (c *Claim) kindOf(bytes int) kind {
	switch {
	case c.isSlow() && bytes*c.copies <= c.budget.maxSpareBytes() && (c.isWatch || c.kind == kindSpare):
		return kindSpare
	case bytes <= c.maxSmallBytes:
		return kindSmall
	}
	return kindLarge
}

func (c *Claim) lock() {
	c.isUsed.Store(true) // NB: set this before reading isClosed. Close does the reverse.
	c.budget.mu.Lock()
}

func (c *Claim) unlock() {
	c.budget.grantLocked()
	c.budget.mu.Unlock()
}

func (c *Claim) holdLocked(k kind, bytes int) {
	if c.isClosed.Load() {
		bytes = 0
	}
	if bytes < c.heldBytes || (k != c.kind && c.heldBytes > 0) {
		c.budget.mayGrant = true
	}
	c.budget.claimedBytes += max(bytes-c.heldBytes, 0) * c.copies
	c.countLocked(-c.heldBytes)
	c.kind = k
	c.heldBytes = bytes
	c.countLocked(bytes)
}

func (c *Claim) countLocked(bytes int) {
	c.budget.usedBytes[c.kind] += bytes * c.copies
	if c.kind != kindSmall {
		return
	}
	c.budget.countSmallLocked(c.flow, bytes*c.copies)
	if c.client != nil {
		c.client.smallBytes += bytes * c.copies
	}
}

// Need grows the claim to the given size, without waiting. It returns [ErrShort] or [ErrTooLarge] if it cannot.
func (c *Claim) Need(bytes int) error {
	switch {
	case c.IsFree(bytes):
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
	if c.IsFree(bytes) {
		return nil
	}
	return c.grow(min(bytes, c.MaxBytes()), bytes)
}

func (c *Claim) grow(bytes, retryBytes int) error {
	c.lock()
	defer c.unlock()
	if bytes > c.heldBytes {
		k := c.kindOf(bytes)
		if c.kind == kindSpare && c.budget.fitsLocked(c, kindSpare, bytes) {
			k = kindSpare // A loan that was a little too short must not move into the room of small claims.
		}
		if c.isClosed.Load() || !c.budget.fitsLocked(c, k, bytes) {
			c.missingBytes = retryBytes
			return ErrShort
		}
		c.holdLocked(k, bytes)
	}
	c.neededBytes = max(c.neededBytes, bytes)
	return nil
}

// Borrow makes sure that the claim has the given size, for work that can do with less, and reports whether it could. It
// takes only spare memory that nobody waits for, and gives nothing to a slow reader.
func (c *Claim) Borrow(bytes int) bool {
	if c.IsFree(bytes) {
		return true
	}
	if c.isSlow() {
		return false
	}
	c.lock()
	defer c.unlock()
	b := c.budget
	if b.numWaitingLocked() > 0 || c.isClosed.Load() {
		return false
	}
	if bytes <= c.heldBytes {
		return true
	}
	freeBytes := b.maxSpareBytes() - b.usedBytes[kindSpare]
	if bytes*c.copies > freeBytes/borrowShare || !b.fitsLocked(c, kindSpare, bytes) {
		return false
	}
	c.holdLocked(kindSpare, bytes)
	return true
}

// Force grows the claim to the size of data that exists already, even if that overdraws the budget.
func (c *Claim) Force(bytes int) {
	if c.IsFree(bytes) {
		return
	}
	c.lock()
	defer c.unlock()
	c.neededBytes = max(c.neededBytes, bytes)
	if bytes > c.heldBytes {
		c.holdLocked(c.kindOf(bytes), bytes)
	}
}

func (c *Claim) stopWaitingLocked() {
	if c.waiting != nil {
		c.budget.waiting[c.waiting.Value.(*waiter).kind].Remove(c.waiting)
		c.waiting = nil
	}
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

// NeededBytes returns the size that the request has asked for and got, since its last wait.
func (c *Claim) NeededBytes() int {
	c.lock()
	defer c.unlock()
	return c.neededBytes
}

// Wait gives back what the claim holds, and waits for the given size, or for MaxBytes if that is less.
func (c *Claim) Wait(ctx context.Context, bytes int) error {
	bytes = min(bytes, c.MaxBytes())
	granted := make(chan struct{})
	c.lock()
	c.releaseLocked()
	c.budget.grantLocked() // Older claims get the released memory first.
	if k := c.kindOf(bytes); c.budget.fitsLocked(c, k, bytes) {
		c.holdLocked(k, bytes)
		c.reservedBytes = bytes
		close(granted)
	} else {
		c.waiting = c.budget.waiting[k].PushBack(&waiter{claim: c, kind: k, bytes: bytes, granted: granted})
	}
	c.unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
		c.lock()
		defer c.unlock()
		c.releaseLocked()
		return ctx.Err()
	}
}

// Rewind returns the claim to what the last Wait has obtained. The request must have dropped its data.
func (c *Claim) Rewind() {
	if c.isUsed.Load() {
		c.lock()
		defer c.unlock()
		c.neededBytes = 0
		c.missingBytes = 0
		c.holdLocked(c.kindOf(c.reservedBytes), c.reservedBytes)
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
	c.holdLocked(c.kindOf(c.neededBytes), c.neededBytes)
	return c.heldBytes > 0
}

// Resize sets the claim to the true size of its data, even if that overdraws the budget.
func (c *Claim) Resize(bytes int) {
	if c.IsFree(bytes) {
		if !c.isUsed.Load() {
			return
		}
		bytes = 0
	}
	c.lock()
	defer c.unlock()
	c.releaseLocked()
	c.neededBytes = bytes
	c.holdLocked(c.kindOf(bytes), bytes)
}

func (c *Claim) releaseLocked() {
	c.neededBytes = 0
	c.reservedBytes = 0
	c.missingBytes = 0
	c.stopWaitingLocked()
	c.holdLocked(kindSmall, 0)
}

// Close gives everything back for good. An abandoned request that still runs gets no more memory.
func (c *Claim) Close() {
	c.isClosed.Store(true)
	c.Resize(0)
}
