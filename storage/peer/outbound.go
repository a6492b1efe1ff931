package peer

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// outbound is a connection on which this member calls a peer. Either side may have dialed it (see callback.go).
type outbound struct {
	session
	link  carrier
	url   string
	since time.Time
	calls callTable
	// version is the protocol version of a main connection.
	version byte
	// control is the control connection that belongs to this main connection, or nil.
	control atomic.Pointer[outbound]
	// finishedCalls holds the asynchronous calls whose replies arrived in the current gRPC message. Only the reader
	// goroutine uses it.
	finishedCalls []*AsyncCall
}

// call sends a call to the other member, and waits for its answer or the end of ctx.
func (s *outbound) call(ctx context.Context, to uint64, r record) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, notSent(err)
	}
	c := s.t.calls.get()
	c.method = r.method
	c.to = to
	c.bytes = r.size()
	s = s.forCall(c.flow, c.bytes)
	id, err := s.calls.add(c)
	if err != nil {
		return nil, notSent(err)
	}
	r.id = id
	r.call = c
	if err := s.out.push(r, false); err != nil {
		if s.calls.remove(id) == nil {
			<-c.done // The connection has broken. Wait until the call has been marked as failed.
		}
		s.t.calls.put(c)
		return nil, notSent(err)
	}
	select {
	case <-c.done:
	case <-ctx.Done():
		if s.calls.remove(id) != nil {
			return nil, fmt.Errorf("%w: %w", s.retract(id, c), ctx.Err())
		}
		<-c.done // The answer is being delivered.
	}
	reply := c.reply
	err = c.err
	if !c.withdrawn { // Do not reuse a canceled call, which may still be in the send queue.
		s.t.calls.put(c)
	}
	return reply, err
}

// retract cancels a call. It returns ErrNotSent if the call was still queued, and ErrUnknown otherwise. REQUIRES: the
// call has been removed from the callTable.
func (s *outbound) retract(id uint64, c *pendingCall) error {
	if s.out.withdraw(c) {
		return ErrNotSent
	}
	_ = s.out.push(record{kind: recordCancel, id: id}, false)
	return ErrUnknown
}

// abandon fails each pending call to a member for which matchMethod returns true.
func (s *outbound) abandon(to uint64, matchMethod func(method byte) bool) {
	var finished []*AsyncCall
	for _, id := range s.calls.find(to, matchMethod) {
		if c := s.calls.remove(id); c != nil {
			c.err = s.retract(id, c)
			finished = c.finish(finished)
		}
	}
	s.t.notifyCallsDone(finished)
}

// notSent converts an error that kept a call from being sent. It returns ErrBusy for errFull, and wraps any other error
// in ErrNotSent.
func notSent(err error) error {
	if err == errFull { //nolint:errorlint // errFull is never wrapped.
		return ErrBusy
	}
	return fmt.Errorf("%w: %w", ErrNotSent, err)
}

// handleAnswer passes a received answer to the waiting caller. It does nothing if the caller has given up.
func (s *outbound) handleAnswer(r *record) {
	c := s.calls.remove(r.id)
	if c == nil {
		return
	}
	if r.kind == recordReply {
		c.reply = r.payload
	} else {
		c.err = failure{class: r.method, code: r.code, message: string(r.payload)}.err()
	}
	s.finishedCalls = c.finish(s.finishedCalls)
}
