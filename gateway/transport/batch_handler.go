package transport

import (
	"errors"
	"time"
)

// HandleBatch registers a batch handler for the given methods. Calls that arrive in one socket read form a batch.
//
// The handler must not block. It must either pass each call on with Call.Serve, or answer it exactly once through
// Answers. It may answer later, on another goroutine.
//
// REQUIRES: Server.Serve has not been called.
func (s *Server) HandleBatch(handler func(calls []*Call), methods ...string) {
	s.batchHandler = handler
	for _, name := range methods {
		s.methods[name].batched = true
	}
}

// Message returns the encoded request. The bytes stay valid indefinitely.
//
// REQUIRES: Message is called before the batch handler returns.
func (s *Call) Message() []byte {
	s.copyBody()
	return s.body[messagePrefix:]
}

// Len returns the size of the encoded request.
func (s *Call) Len() int { return len(s.body) - messagePrefix }

// Serve passes a call from a batch handler to the registered service.
//
// REQUIRES: the call is unanswered, and the batch handler has not returned.
func (s *Call) Serve() { s.conn.server.assign(s) }

// ErrTimeLimit means that a call has exceeded the time limit that was passed to [Call.OnEnd].
var ErrTimeLimit = errors.New("transport: the call exceeded its time limit")

// OnEnd arranges to call onEnd at most once: with the context's error when the context ends, or with ErrTimeLimit at
// timeLimit. The time limit does not end the call. If the context has already ended, onEnd runs at once.
//
// NB: onEnd can race with the normal answer. The caller must ensure that only one of them answers the call.
func (s *Call) OnEnd(onEnd func(error), timeLimit time.Time) {
	c := s.conn
	c.mu.Lock()
	s.onEnd, s.timeLimit = onEnd, timeLimit
	c.deadlines.addLocked(c, timeLimit)
	c.mu.Unlock()
	if err := s.Err(); err != nil {
		s.notifyEnded(err)
	}
}

func (s *Call) notifyEnded(err error) {
	s.conn.mu.Lock()
	if err == ErrTimeLimit && !s.timeLimit.IsZero() { //nolint:errorlint // The sentinel is never wrapped.
		s.conn.mu.Unlock()
		return // Ignore the expiry of an old time limit. OnEnd has already set a new one.
	}
	onEnd := s.onEnd
	s.onEnd = nil
	s.conn.mu.Unlock()
	if onEnd != nil {
		onEnd(err)
	}
}

// Flush sends all answers that are pending on the call's connection, without waiting for [Answers.Send]. It does not
// block.
func (s *Call) Flush() { s.conn.flushAsync() }

// Answers collects a batch handler's answers into one write per connection. It is not safe for concurrent use.
type Answers struct{ conns []*conn }

// Add answers a call. It sends nothing if the call has ended.
func (a *Answers) Add(s *Call, answer any, err error) {
	c := s.conn
	s.answer(answer, err)
	c.mu.Lock()
	first := c.lastAnswers != a
	c.lastAnswers = a
	c.mu.Unlock()
	if first {
		a.conns = append(a.conns, c)
	}
}

// Send writes the added answers to their connections. It does not block.
func (a *Answers) Send() {
	for i, c := range a.conns {
		c.mu.Lock()
		if c.lastAnswers == a {
			c.lastAnswers = nil
		}
		c.mu.Unlock()
		c.flushAsync()
		a.conns[i] = nil
	}
	a.conns = a.conns[:0]
}
