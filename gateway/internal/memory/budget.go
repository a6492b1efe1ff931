package memory

import (
	"container/list"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// A kind selects the ceiling of a claim. See doc.go. Waiting claims are tried in the order of their kinds.
type kind uint8

const (
	kindSmall kind = iota
	kindLarge
	kindSpare
	numKinds
)

// A Budget is the memory that all requests share.
type Budget struct {
	totalBytes int
	pressure   atomic.Int32
	// numQueued counts the requests that wait elsewhere for their turn to claim.
	numQueued atomic.Int64

	// mu guards the fields below, and the state of all claims and clients. No other lock is taken while it is held.
	mu sync.Mutex
	// usedBytes holds the sum of the claims of each kind.
	usedBytes [numKinds]int
	waiting   [numKinds]list.List // of *waiter
	// requests holds the complete requests, uploads those that arrive, and heads the beginnings of those that wait.
	requests, uploads, heads pool
	waitingUploads           list.List // of *Upload
	// releasedBytes counts what requests have freed since waiting claims last got a chance by that.
	releasedBytes int
	numRefused    int
	// claimedBytes sums all growth of claims and requests.
	claimedBytes int
	light        lightFlows
	// mayGrant is set if a waiting claim might fit now.
	mayGrant bool
	// isGrantDue is set while the timer of grantSoonLocked runs.
	isGrantDue bool
}

type waiter struct {
	claim *Claim
	kind  kind
	bytes int
	// granted is closed when the claim has the bytes.
	granted chan<- struct{}
}

// NewBudget returns a budget of the given size.
func NewBudget(bytes int) *Budget {
	return &Budget{
		totalBytes: bytes,
		requests:   pool{maxBytes: bytes, flowBytes: map[uint64]int{}},
		uploads:    pool{maxBytes: bytes / 2, flowBytes: map[uint64]int{}},
		heads:      pool{maxBytes: bytes / 4 * 3, flowBytes: map[uint64]int{}},
		light:      lightFlows{flowBytes: map[uint64]int{}},
	}
}

// TotalBytes returns the size of the budget.
func (b *Budget) TotalBytes() int { return b.totalBytes }

func (b *Budget) maxLargeBytes() int { return b.totalBytes / 4 * 3 }

func (b *Budget) maxSpareBytes() int { return b.totalBytes / 2 }

// UsedBytes returns the sum of all claims, requests and uploads.
func (b *Budget) UsedBytes() (sum int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, bytes := range b.usedBytes {
		sum += bytes
	}
	return sum + b.requests.bytes + b.uploads.bytes + b.heads.bytes
}

// ClaimedBytes returns the sum of all that claims, requests and uploads have ever taken.
func (b *Budget) ClaimedBytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.claimedBytes
}

// NumWaiting returns the number of waiting claims and uploads, including those of CountQueued.
func (b *Budget) NumWaiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numWaitingLocked() + b.waitingUploads.Len() + int(b.numQueued.Load())
}

// CountQueued adds to the number of requests that wait elsewhere for their turn to claim.
func (b *Budget) CountQueued(delta int64) { b.numQueued.Add(delta) }

func (b *Budget) numWaitingLocked() (n int) {
	for k := range b.waiting {
		n += b.waiting[k].Len()
	}
	return n
}

// HasWaiters reports whether any claim waits.
func (b *Budget) HasWaiters() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numWaitingLocked() > 0
}

// IsContended reports whether a claim waits, or uploads hold half of their pool.
func (b *Budget) IsContended() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numWaitingLocked() > 0 || b.uploads.bytes >= b.uploads.maxBytes/2
}

// HasSmallWaiters reports whether a small claim waits.
func (b *Budget) HasSmallWaiters() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting[kindSmall].Len() > 0
}

// fitsLocked reports whether c can hold the given bytes of kind k, instead of what it holds.
func (b *Budget) fitsLocked(c *Claim, k kind, bytes int) bool {
	return (b.isBelowCeilingLocked(c, k, bytes) && (k != kindSmall || c.fitsClientLocked(bytes))) || b.isLightLocked(c, k, bytes)
}

func (b *Budget) isBelowCeilingLocked(c *Claim, k kind, bytes int) bool {
	used := b.usedBytes
	used[c.kind] -= c.heldBytes * c.copies
	used[k] += bytes * c.copies
	notSmall := used[kindLarge] + used[kindSpare] + b.requests.bytes
	all := used[kindSmall] + notSmall
	quarter := b.totalBytes - b.maxLargeBytes()
	switch p := b.Pressure(); {
	case p >= PressureHigh && k == kindSmall:
		// One claim always fits, or a pressure that other memory causes would stop all reads.
		return used[kindSmall] == bytes*c.copies || used[kindSmall] <= b.smallBytesUnder(p, c.isWatch)
	case p == PressureHigh:
		return used[k] <= b.smallBytesUnder(p, c.isWatch)
	case p == PressureCritical:
		return false
	case k == kindSmall:
		headroom := 0
		if c.isWatch {
			headroom = quarter / 2
		}
		return all+headroom <= b.totalBytes || used[kindSmall]+headroom <= quarter
	case k == kindSpare && used[kindSpare] > b.maxSpareBytes():
		return false
	}
	// Requests may overdraw the budget whether they arrive before this claim or after it. Otherwise an answer would wait
	// for the memory of its own request.
	overdraft := min(b.requests.bytes, quarter)
	return all-overdraft <= b.totalBytes && notSmall-overdraft <= b.maxLargeBytes()
}

// grantLocked serves the waiting claims and uploads that fit.
func (b *Budget) grantLocked() {
	if !b.mayGrant {
		return
	}
	for k := range b.waiting {
		// It takes a second to learn that a stream is slow. A prompt reader must not wait that long for each of a crowd.
		if b.grantKindLocked(kind(k), false) {
			b.grantKindLocked(kind(k), true)
		}
	}
	b.grantUploadsLocked()
	b.mayGrant = false
}

// More than maxPromptWaiters waiting claims are a crowd. The end of a request lets them try within crowdDelay.
const (
	maxPromptWaiters = 64
	crowdDelay       = 5 * time.Millisecond
)

// grantSoonLocked serves what fits after a request has ended. It leaves a crowd to a timer, because a group's loop can end
// thousands of requests at once, and would stand still for seconds if each of them tried all claims.
func (b *Budget) grantSoonLocked() {
	switch {
	case b.numWaitingLocked() <= maxPromptWaiters:
		b.mayGrant = true
		b.grantLocked()
	case !b.isGrantDue:
		b.isGrantDue = true
		time.AfterFunc(crowdDelay, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.isGrantDue = false
			b.mayGrant = true
			b.grantLocked()
		})
	}
}

// grantKindLocked serves the claims of one kind. It reports whether it has skipped one that yields to others.
func (b *Budget) grantKindLocked(k kind, servesAll bool) (hasSkipped bool) {
	// These are the least sizes that have been too much. They make a crowd of similar claims cheap to skip.
	failedWatchBytes := math.MaxInt
	failedOtherBytes := math.MaxInt
	for e := b.waiting[k].Front(); e != nil; {
		w := e.Value.(*waiter)
		e = e.Next()
		c := w.claim
		failedBytes := &failedOtherBytes
		if c.isWatch {
			failedBytes = &failedWatchBytes
		}
		switch {
		case !servesAll && c.yieldsLocked():
			hasSkipped = true
			continue
		case b.isLightLocked(c, k, w.bytes):
		case w.bytes*c.copies >= *failedBytes:
			continue
		case !b.isBelowCeilingLocked(c, k, w.bytes):
			*failedBytes = w.bytes * c.copies
			continue
		case k == kindSmall && !c.fitsClientLocked(w.bytes):
			continue
		}
		c.stopWaitingLocked()
		c.holdLocked(k, w.bytes)
		c.reservedBytes = w.bytes
		close(w.granted)
	}
	return hasSkipped
}
