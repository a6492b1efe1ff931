package peer

import (
	"fmt"
	"sync/atomic"
)

// This file lets one goroutine send or handle many calls at once, which costs half as much as a goroutine per call.
// Batching does not change the wire format.

// AsyncCall is a call that does not block its caller. See [Transport.CallAsync].
type AsyncCall struct {
	// UserData is arbitrary data for the caller's use.
	UserData any
	Method   byte
	// Flow names the kind of traffic. A flood of calls does not delay the small calls of other flows. Transport.Call
	// uses flow 0.
	Flow uint16
	// Payload must not be modified, even after the call has finished.
	Payload []byte

	pending pendingCall
	id      uint64
	// via is the connection that carries the call. AsyncCall.id is valid only on that connection.
	via atomic.Pointer[outbound]
}

// Outcome returns the result that Transport.Call would have returned.
// REQUIRES: c has been passed to Config.OnCallsDone.
func (c *AsyncCall) Outcome() (reply []byte, err error) { return c.pending.reply, c.pending.err }

// CallAsync sends a batch of calls to a member. Config.OnCallsDone receives the outcomes, possibly
// before CallAsync returns.
func (t *Transport) CallAsync(to uint64, calls []*AsyncCall) {
	s, detour := t.routeCall(to)
	var failed []*AsyncCall
	fail := func(c *AsyncCall, err error) {
		c.pending.err = err
		failed = append(failed, c)
	}
	records := make([]record, 0, len(calls))
	for _, c := range calls {
		switch {
		case s == nil:
			fail(c, fmt.Errorf("%w: no connection to member %s", ErrNotSent, formatID(to)))
			continue
		case len(c.Payload) > MaxPayloadBytes:
			fail(c, fmt.Errorf("%w: the payload of %d bytes is too large", ErrNotSent, len(c.Payload)))
			continue
		}
		r := callRecord(detour, c.Method, c.Payload)
		c.pending = pendingCall{async: c, method: c.Method, to: to, flow: c.Flow, bytes: r.size()}
		via := s.forCall(c.Flow, r.size())
		id, err := via.calls.add(&c.pending)
		if err != nil {
			fail(c, notSent(err))
			continue
		}
		c.id = id
		r.id = id
		r.call = &c.pending
		c.via.Store(via)
		if via == s {
			records = append(records, r)
		} else {
			via.pushCalls([]record{r}, fail)
		}
	}
	if len(records) > 0 {
		s.pushCalls(records, fail)
	}
	t.notifyCallsDone(failed)
}

// pushCalls queues asynchronous calls that are in s.calls, and fails those that do not fit.
func (s *outbound) pushCalls(records []record, fail func(*AsyncCall, error)) {
	queued, err := s.out.pushAll(records)
	for _, r := range records[queued:] {
		// If the call is no longer in s.calls, the connection has broken and the call has already failed.
		if c := s.calls.remove(r.id); c != nil {
			fail(c.async, notSent(err))
		}
	}
}

// Cancel aborts a pending call, and tells the other member to stop working on it. No outcome is reported for an aborted
// call. Cancel does nothing if the call has already finished.
func (c *AsyncCall) Cancel() {
	s := c.via.Load()
	if s == nil || s.calls.remove(c.id) == nil {
		return
	}
	_ = s.retract(c.id, &c.pending)
}

func (t *Transport) notifyCallsDone(calls []*AsyncCall) {
	if len(calls) > 0 {
		t.cfg.OnCallsDone(calls)
	}
}

// Answers collects replies so that they can be sent together. Use it for the calls that Config.HandleBatch receives. It
// is not safe for concurrent use.
type Answers struct{ batches []answerBatch }

type answerBatch struct {
	in      *inbound
	records []record
}

// Add answers a call. reply and err have the same meaning as the results of Handler.Call.
func (a *Answers) Add(c *Incoming, reply []byte, err error) {
	r := c.answer(reply, err)
	for i := range a.batches {
		if a.batches[i].in == c.in {
			a.batches[i].records = append(a.batches[i].records, r)
			return
		}
	}
	a.batches = append(a.batches, answerBatch{c.in, []record{r}})
}

// Send queues the answers. It does not block.
func (a *Answers) Send() {
	for _, to := range a.batches {
		to.in.answer(to.records)
	}
	a.batches = nil
}
