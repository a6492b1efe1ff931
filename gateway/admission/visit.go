package admission

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A Visit holds one request's seats, from [Limiter.Arrive] to [Visit.Leave]. The Visit belongs to the code that serves
// the request.
type Visit struct {
	limiter      *Limiter
	resource     *resource
	listEstimate *estimate
	// gates lists the concurrency limits that the request must pass, in order. The request holds seats at
	// gates[:numEntered].
	gates      [2]*gate
	seats      [2]int64
	charges    [2]queueCharge
	numGates   uint8
	numEntered uint8
	class      Class
	// admitted is set while the request counts as executing.
	admitted bool
	// keysOnly is set for a list that returns no values.
	keysOnly bool
	// width is the number of seats that the request takes. It is 1 if the request's class has no limit.
	width int32
	// unseated is set for a write that needs no seat of its class.
	unseated unseatedWrite
}

// Arrive classifies a request, and tries to admit it without waiting. If it is admitted, the caller must later call
// Leave. If not, the caller must call Wait or Ticket.
func (l *Limiter) Arrive(method string, req any) Visit {
	c := l.classify(method, req)
	v := Visit{limiter: l, class: c.class, resource: l.other, width: 1}
	if c.key != nil {
		v.resource = l.resourceOf(c.key)
		if l.onRequest != nil {
			l.onRequest(c.key)
		}
	}
	width := 1
	switch {
	case c.list != nil:
		v.listEstimate = l.estimateOf(c.key, v.resource)
		v.keysOnly = c.list.KeysOnly
		width = v.listEstimate.width(c.list)
	case c.txn != nil:
		width = l.txnWidth(c.txn, evaluate.MaxTxnDepth)
	}
	classGate := l.gates[c.class]
	if c.singleWriteBytes > 0 && classGate != nil {
		var ok bool
		if v.unseated, ok = l.tryUnseated(c.key, c.singleWriteBytes); ok {
			classGate = nil
			v.width = 0
		}
	}
	for _, g := range [...]*gate{v.resource.gate, classGate} {
		if g != nil && c.class != Exempt {
			v.width = int32(max(1, min(width, l.maxWidth, int(g.limit))))
			v.gates[v.numGates] = g
			v.seats[v.numGates] = int64(v.width)
			v.numGates++
		}
	}
	v.tryGates()
	return v
}

// Admitted reports whether the request has all its seats.
func (v *Visit) Admitted() bool { return v.admitted }

// IsList reports whether the request is a list. If so, the caller should pass the size of the answer to RecordListSize.
func (v *Visit) IsList() bool { return v.listEstimate != nil }

// tryGates tries to take seats at each of the request's gates (concurrency limits), without waiting. It returns false
// at the first gate that has no room. The request keeps the seats that it has taken so far.
func (v *Visit) tryGates() bool {
	for ; v.numEntered < v.numGates; v.numEntered++ {
		if !v.gates[v.numEntered].tryEnter(v.seats[v.numEntered]) {
			return false
		}
	}
	v.admitted = true
	n := &v.resource.counts[v.class]
	n.executing.Add(1)
	n.seats.Add(int64(v.width))
	n.dispatched.Add(1)
	return true
}

// Leave releases the request's seats, so that other requests can run. It may be called more than once, but not
// concurrently.
func (v *Visit) Leave() {
	var h Handoff
	v.LeaveTo(&h)
	h.Notify()
}

// LeaveTo frees the request's seats, like Leave. Waiting requests that get these seats are not woken yet, but collected
// in h. The caller must call h.Notify to wake them.
func (v *Visit) LeaveTo(h *Handoff) {
	if v.admitted {
		v.admitted = false
		n := &v.resource.counts[v.class]
		n.executing.Add(-1)
		n.seats.Add(-int64(v.width))
	}
	if v.unseated.bytes > 0 {
		v.limiter.unseated.leave(v.unseated)
		v.unseated = unseatedWrite{}
	}
	for v.numEntered > 0 {
		v.numEntered--
		v.gates[v.numEntered].leave(v.seats[v.numEntered], v.charges[v.numEntered], h)
	}
}

// IsWideList reports whether the request is a list that takes more than one seat.
func (v *Visit) IsWideList() bool { return v.listEstimate != nil && v.width > 1 }

// AcquireProcessor waits for a CPU slot. There are only GOMAXPROCS/2 slots (at least one), so that wide lists leave
// CPUs free for urgent requests. On success, the caller must call ReleaseProcessor before sending data to the client.
//
// REQUIRES: v.IsWideList().
func (v *Visit) AcquireProcessor(ctx context.Context) error {
	select {
	case v.limiter.cpuSem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// ReleaseProcessor frees the CPU slot that AcquireProcessor took, so that another list can use it.
func (v *Visit) ReleaseProcessor() { <-v.limiter.cpuSem }

// recordWait adds the outcome of a wait to the metrics.
func (v *Visit) recordWait(began time.Time, outcome reason) {
	n := &v.resource.counts[v.class]
	n.waiting.Add(-1)
	if waits := v.limiter.waits[v.class]; waits != nil && outcome == admitted {
		waits.Observe(v.limiter.clock.Since(began).Seconds())
	}
	if outcome != admitted {
		n.rejected[outcome].Add(1)
	}
}
