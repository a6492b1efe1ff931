package admission

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A Ticket takes a request through the queues of its gates. It needs no goroutine, because the goroutine that frees
// seats advances the waiting tickets (see Handoff). Visit.Wait is the blocking form, and uses a Ticket internally.
type Ticket struct {
	// Caller is opaque to the limiter. It lets the notify function of Enqueue find the ticket's request.
	Caller any

	// notify receives the ticket when the request is admitted or refused. Visit.Wait uses the fields done and
	// timer instead.
	notify func([]*Ticket)
	done   chan struct{}
	timer  clock.Timer

	// mu guards the fields below until the wait is over. It is taken before the locks of gates.
	mu           sync.Mutex
	visit        Visit
	err          error
	arrival      arrival
	waiter       waiter
	began        time.Time
	queued, over bool
}

// MaxWait returns how long a request may wait.
func (l *Limiter) MaxWait() time.Duration { return l.maxWait }

// Wait blocks until the request is admitted or refused. If it returns nil, the caller must call Leave.
// Otherwise it returns the error for the client. ctx is the request's context, and identifies its client.
func (v *Visit) Wait(ctx context.Context, req any) (err error) {
	l := v.limiter
	t, ok := l.tickets.Get().(*Ticket)
	if ok {
		t.timer.Reset(l.maxWait)
	} else {
		t = &Ticket{done: make(chan struct{}, 1), timer: l.clock.NewTimer(l.maxWait)}
	}
	t.visit, t.err, t.queued, t.over, *v = *v, nil, false, false, Visit{}
	t.Enqueue(ctx, req, nil)
	timedOut := false
	select {
	case <-t.done:
	case <-t.timer.C():
		timedOut, err = true, rpctypes.ErrGRPCRequestTooManyRequests
	case <-ctx.Done():
		err = ctx.Err()
	}
	t.timer.Stop()
	if err != nil {
		if t.Cancel(timedOut) {
			return err // A Handoff may still hold the ticket, so it is not reused.
		}
		<-t.done
	}
	*v, err = t.Outcome()
	l.tickets.Put(t)
	return err
}

// Ticket moves the visit into a new ticket, and leaves v empty. The caller must call Enqueue next.
func (v *Visit) Ticket(caller any) *Ticket {
	t := &Ticket{Caller: caller, visit: *v}
	*v = Visit{}
	return t
}

// Enqueue queues the request without blocking. notify is called when the request is admitted or refused,
// possibly before Enqueue returns. Tickets that finish together are passed to one call of notify, so all
// tickets of a Limiter must use the same function. The caller must call Cancel when MaxWait has passed.
func (t *Ticket) Enqueue(ctx context.Context, req any, notify func([]*Ticket)) {
	var h Handoff
	t.mu.Lock()
	if v := &t.visit; !t.over {
		t.notify, t.queued = notify, true
		t.began, t.arrival = v.limiter.clock.Now(), v.limiter.arrivalOf(ctx, v.resource, req)
		v.resource.counts[v.class].waiting.Add(1)
		t.advanceLocked(&h)
	}
	t.mu.Unlock()
	h.Notify()
}

// Outcome returns the visit of an admitted request, or the error for the client. The caller must call Leave on the
// visit. REQUIRES: Enqueue's notify function has received the ticket.
func (t *Ticket) Outcome() (Visit, error) { return t.visit, t.err }

// Cancel ends the wait because the request's context has ended, or because the wait has timed out. It returns false if
// the request was already admitted or refused; in that case Enqueue's notify function receives the ticket.
func (t *Ticket) Cancel(timedOut bool) bool {
	var h Handoff
	defer h.Notify()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.over {
		return false
	}
	t.over = true
	v := &t.visit
	if !t.queued {
		v.LeaveTo(&h)
		return true
	}
	why := cancelled
	if timedOut {
		why = timeout
	}
	v.waited(t.began, why)
	// dequeue fails if the gate has already given the request its seats. The ticket is then in a Handoff, and
	// Ticket.seated will release the seats.
	if g := v.gates[v.entered]; g.dequeue(&t.waiter, why, &h) {
		g.waitingBytes.Add(-t.arrival.bytes)
		v.LeaveTo(&h)
	}
	return true
}

// advanceLocked takes the request through its gates until it has to wait, is refused, or has passed
// them all.
func (t *Ticket) advanceLocked(h *Handoff) {
	v := &t.visit
	why := admitted
	if !v.tryGates() {
		t.waiter = waiter{ticket: t, seats: v.seats[v.entered]}
		if why = v.gates[v.entered].enqueue(&t.waiter, &t.arrival, h); why == admitted {
			return
		}
		v.LeaveTo(h)
		t.err = rpctypes.ErrGRPCRequestTooManyRequests
	}
	t.over = true
	v.waited(t.began, why)
	if t.done != nil {
		t.done <- struct{}{}
	} else {
		h.finished = append(h.finished, t)
	}
}

// seated records that a gate has given the request its seats, and advances the request to its next gate.
func (t *Ticket) seated(h *Handoff) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := &t.visit
	v.gates[v.entered].waitingBytes.Add(-t.arrival.bytes)
	v.turns[v.entered] = t.waiter.turn
	v.entered++
	if t.over {
		v.LeaveTo(h)
		return
	}
	t.advanceLocked(h)
}
