package admission

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A Ticket lets a request wait for seats without blocking a goroutine. The goroutine that frees the seats resumes the
// request.
type Ticket struct {
	// Caller is opaque to the limiter. Enqueue's callback can use it to find the ticket's request.
	Caller any

	// notify is the callback passed to Enqueue. It is nil for [Visit.Wait].
	notify func([]*Ticket)
	// done and timer are used only by Visit.Wait.
	done  chan struct{}
	timer clock.Timer

	// mu guards the fields below until the request is admitted or refused. Lock order: take mu before gate.mu.
	mu               sync.Mutex
	visit            Visit
	err              error
	arrival          arrival
	waiter           waiter
	began            time.Time
	queued, finished bool
}

// Wait blocks until the request is admitted or refused. On success the caller must call Leave. ctx must be the
// request's context, which identifies the client.
func (v *Visit) Wait(ctx context.Context, req any) (err error) {
	l := v.limiter
	t, ok := l.tickets.Get().(*Ticket)
	if ok {
		t.timer.Reset(l.maxWait)
	} else {
		t = &Ticket{done: make(chan struct{}, 1), timer: l.clock.NewTimer(l.maxWait)}
	}
	t.visit = *v
	t.err = nil
	t.queued = false
	t.finished = false
	*v = Visit{}
	t.Enqueue(ctx, req, nil)
	timedOut := false
	select {
	case <-t.done:
	case <-t.timer.C():
		timedOut = true
		err = rpctypes.ErrGRPCRequestTooManyRequests
	case <-ctx.Done():
		err = ctx.Err()
	}
	t.timer.Stop()
	if err != nil {
		if t.Cancel(timedOut) {
			return err // Do not return t to the pool: another goroutine may still refer to it (see [Handoff]).
		}
		<-t.done
	}
	*v, err = t.Outcome()
	l.tickets.Put(t)
	return err
}

// Ticket moves the request from v into a new [Ticket], which can queue for seats asynchronously. This leaves v empty.
// The caller must call [Ticket.Enqueue] next.
func (v *Visit) Ticket(caller any) *Ticket {
	t := &Ticket{Caller: caller, visit: *v}
	*v = Visit{}
	return t
}

// Enqueue queues the request without blocking. It sets no timer: the caller must call Cancel if the wait exceeds
// [Limiter.MaxWait].
//
// The callback runs when the request is admitted or refused, possibly before Enqueue returns. All tickets of a Limiter
// must use the same callback, because one ticket's callback may be invoked with a batch that includes other tickets.
func (t *Ticket) Enqueue(ctx context.Context, req any, notify func([]*Ticket)) {
	var h Handoff
	t.mu.Lock()
	if v := &t.visit; !t.finished {
		t.notify = notify
		t.queued = true
		t.began = v.limiter.clock.Now()
		t.arrival = v.limiter.arrivalOf(ctx, v.resource, req)
		v.resource.counts[v.class].waiting.Add(1)
		t.advanceLocked(&h)
	}
	t.mu.Unlock()
	h.Notify()
}

// Outcome returns the result of waiting for seats. If the request was admitted, the returned [Visit] holds the seats,
// and the caller must release them with [Visit.Leave]. If the request was refused, Outcome returns the error for the
// client, and there is nothing to release.
//
// REQUIRES: the wait is over. The callback passed to [Ticket.Enqueue] signals the end of the wait.
func (t *Ticket) Outcome() (Visit, error) { return t.visit, t.err }

// Cancel ends the wait of a request that has timed out or been canceled. It returns false if the request was already
// admitted or refused. In that case Enqueue's callback still receives the ticket.
func (t *Ticket) Cancel(timedOut bool) bool {
	var h Handoff
	defer h.Notify()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.finished {
		return false
	}
	t.finished = true
	v := &t.visit
	if !t.queued {
		v.LeaveTo(&h)
		return true
	}
	outcome := cancelled
	if timedOut {
		outcome = timeout
	}
	v.recordWait(t.began, outcome)
	// Remove the request from its queue. This fails if another goroutine has just given the request its seats. That
	// goroutine will then see the cancellation and free the seats, in onSeated.
	if g := v.gates[v.numEntered]; g.dequeue(&t.waiter, outcome, &h) {
		g.waitingBytes.Add(-t.arrival.bytes)
		v.LeaveTo(&h)
	}
	return true
}

// advanceLocked takes the request through its gates, until it is queued, refused or admitted.
func (t *Ticket) advanceLocked(h *Handoff) {
	v := &t.visit
	outcome := admitted
	if !v.tryGates() {
		t.waiter = waiter{ticket: t, seats: v.seats[v.numEntered]}
		if outcome = v.gates[v.numEntered].enqueue(&t.waiter, &t.arrival, h); outcome == admitted {
			return
		}
		v.LeaveTo(h)
		t.err = rpctypes.ErrGRPCRequestTooManyRequests
	}
	t.finished = true
	v.recordWait(t.began, outcome)
	if t.done != nil {
		t.done <- struct{}{}
	} else {
		h.finished = append(h.finished, t)
	}
}

// onSeated is called when a queued request gets the seats that it was waiting for. It lets the request continue, or
// frees the seats if the request was cancelled in the meantime.
func (t *Ticket) onSeated(h *Handoff) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := &t.visit
	v.gates[v.numEntered].waitingBytes.Add(-t.arrival.bytes)
	v.charges[v.numEntered] = t.waiter.charge
	v.numEntered++
	if t.finished {
		v.LeaveTo(h)
		return
	}
	t.advanceLocked(h)
}
