package admission

import (
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/invariants"
)

const (
	// maxWaitingBytes bounds the total size of the requests that wait at one gate.
	maxWaitingBytes = 64 << 20
	// reservedBytes is the part of maxWaitingBytes that a request may use only if it joins a queue that is empty, or
	// that stays within shortQueueBytes. With this reserve, a few flooded queues cannot lock out the others.
	reservedBytes   = 16 << 20
	shortQueueBytes = 512 << 10
)

// A gate limits how many requests run at once. It has a fixed number of seats. A request takes one or more seats, or
// waits for them in one of the gate's queues. These rules hold:
//
//  1. If any request is waiting, new requests must queue as well.
//  2. Seating a waiting request updates both counts in gate.state in one atomic step.
//  3. Free seats are handed out whenever a request joins a queue or releases seats. So the next request in line
//     runs as soon as there is room for it.
type gate struct {
	name  string
	limit int64
	clock clock.Clock

	// state packs two counts: waiting requests in the high 32 bits, and seats in use in the low 32 bits.
	// Invariant: seats in use <= limit.
	state atomic.Uint64
	// waitingBytes is the total size of the waiting requests.
	waitingBytes atomic.Int64

	// mu guards gate.fair. No other lock is taken while mu is held.
	mu   sync.Mutex
	fair fairQueues

	rejected, cancelled atomic.Int64
}

const oneWaiting = 1 << 32

func waitingIn(state uint64) int64 { return int64(state >> 32) }
func seatsIn(state uint64) int64   { return int64(state & (oneWaiting - 1)) }

// newGate returns a gate with the given number of seats. REQUIRES: limit > 0.
func newGate(name string, limit int, clock clock.Clock) *gate {
	return &gate{name: name, limit: int64(limit), clock: clock, fair: fairQueues{durationEstimate: initialDurationEstimate}}
}

// tryEnter takes seats without waiting. It returns false if too few are free or another request is waiting.
func (g *gate) tryEnter(seats int64) bool {
	for {
		old := g.state.Load()
		if waitingIn(old) != 0 || seatsIn(old)+seats > g.limit {
			return false
		}
		if g.state.CompareAndSwap(old, old+uint64(seats)) {
			return true
		}
	}
}

// leave frees the seats of a finished request, and passes them on to waiting requests.
func (g *gate) leave(seats int64, t queueCharge, h *Handoff) {
	if invariants.Enabled {
		used := seatsIn(g.state.Load())
		invariants.Assertf(seats <= used && used <= g.limit, "admission: releasing %d seats, while %d of %d are in use", seats, used, g.limit)
	}
	waiting := waitingIn(g.state.Add(^uint64(seats-1))) != 0
	if !waiting && t.queue == nil {
		return
	}
	now := g.clock.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if t.queue != nil {
		g.fair.settle(t, seats, now)
	}
	g.seatLocked(now, h)
}

// take gives a waiting request the seats that it needs. It returns false if too few are free.
func (g *gate) take(seats int64) bool {
	for {
		old := g.state.Load()
		if seatsIn(old)+seats > g.limit {
			return false
		}
		if g.state.CompareAndSwap(old, old+uint64(seats)-oneWaiting) {
			return true
		}
	}
}

// seatLocked gives seats to waiting requests until the next one does not fit. It adds the seated requests to h.
func (g *gate) seatLocked(now time.Time, h *Handoff) {
	for w := g.fair.first(); w != nil && g.take(w.seats); w = g.fair.first() {
		g.fair.dispatch(w, now)
		h.add(w)
	}
}

// arrival describes a request that has to wait.
type arrival struct {
	// bytes is the size of the request.
	bytes int64
	// flow is a hash of the request's resource and client. It selects the queues that the request may join. The next
	// two fields hold the unhashed values, for the debug page.
	flow     uint64
	resource string
	client   *peer.Peer
	// variant tells the resources of a control plane apart. Each bit replaces one of the flow's queues by its neighbour.
	variant uint8
}

// enqueue adds a request to a queue, where it waits for seats. It returns the reason if the request is refused. On
// success it returns [admitted], which here means only "accepted into the queue".
func (g *gate) enqueue(w *waiter, a *arrival, h *Handoff) reason {
	g.state.Add(oneWaiting)
	g.mu.Lock()
	defer g.mu.Unlock()
	outcome := g.pushLocked(w, a)
	if outcome != admitted {
		g.giveUpLocked(h)
		g.rejected.Add(1)
		return outcome
	}
	g.waitingBytes.Add(a.bytes)
	g.seatLocked(g.clock.Now(), h)
	return admitted
}

// pushLocked adds w to a queue. If that would exceed a limit, it returns queueFull or bytesFull instead.
func (g *gate) pushLocked(w *waiter, a *arrival) reason {
	freeBytes := maxWaitingBytes - g.waitingBytes.Load()
	maxBytes := int64(maxWaitingBytes)
	refusal := queueFull
	if a.bytes > max(freeBytes-reservedBytes, 0) {
		maxBytes = shortQueueBytes
		refusal = bytesFull
	}
	if a.bytes > max(freeBytes, 0) || !g.fair.push(w, a, maxBytes) {
		return refusal
	}
	return admitted
}

// dequeue removes a waiting request. It returns false if the request already has its seats.
func (g *gate) dequeue(w *waiter, outcome reason, h *Handoff) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if w.queue == nil {
		return false
	}
	g.fair.remove(w)
	g.giveUpLocked(h)
	if outcome == timeout {
		g.rejected.Add(1)
	} else {
		g.cancelled.Add(1)
	}
	return true
}

// giveUpLocked records that a request has stopped waiting. It then gives seats to the waiting requests that now fit.
func (g *gate) giveUpLocked(h *Handoff) {
	g.state.Add(^uint64(oneWaiting - 1))
	g.seatLocked(g.clock.Now(), h)
}
