package transport

import (
	"errors"
	"time"
)

// HandleBatch registers a handler that receives several calls of the given methods at once: all those that arrived in
// the same read from the socket.
//
// The handler must not block. For each call, it must do one of two things. It can pass the call to the method's regular
// handler, with [Call.Serve]. Or it can answer the call exactly once, using [Answers], possibly later and on another
// goroutine. A handler that waited for a write's sync would save 12% of a lone client's CPU, but stall the connection.
//
// REQUIRES: Server.Serve has not been called.
func (s *Server) HandleBatch(handler func(calls []*Call), methods ...string) {
	s.batchHandler = handler
	for _, name := range methods {
		s.methods[name].batched = true
	}
}

// Message returns the encoded request. It must be called before the batch handler returns, but the caller may keep the
// result for longer.
func (s *Call) Message() []byte {
	s.copyBody()
	return s.body[messagePrefix:]
}

// Len returns the size of the encoded request.
func (s *Call) Len() int { return len(s.body) - messagePrefix }

// Serve hands the call to the regular gRPC service. A batch handler uses it for calls that it does not answer itself.
//
// REQUIRES: the call is unanswered, and the batch handler has not returned.
func (s *Call) Serve() { s.conn.server.assign(s) }

// ErrTimeLimit means that a call has run out of time. [Call.OnEnd] sets the limit.
var ErrTimeLimit = errors.New("transport: the call exceeded its time limit")

// OnEnd registers a callback that runs once, when the call's context ends or timeLimit passes, whichever comes first.
// The callback receives the context's error or ErrTimeLimit. It runs immediately if the context has already ended.
// After ErrTimeLimit, the call stays open and needs an answer.
//
// NB: the callback may run while another goroutine is answering the call. The caller must ensure that only one answer
// is sent.
func (s *Call) OnEnd(onEnd func(error), timeLimit time.Time) {
	c := s.conn
	c.mu.Lock()
	s.onEnd = onEnd
	s.timeLimit = timeLimit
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
		return // The handler has already replaced the expired time limit with a new one.
	}
	onEnd := s.onEnd
	s.onEnd = nil
	s.conn.mu.Unlock()
	if onEnd != nil {
		onEnd(err)
	}
}

// Flush starts sending all answers that are queued on the call's connection. It does not block.
func (s *Call) Flush() { s.conn.flushAsync() }

// Answers collects a batch handler's answers into one write per connection. It is not safe for concurrent use.
type Answers struct{ conns []*conn }

// Add queues the answer to a call. The answer is discarded if the call has ended.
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

// Send writes the queued answers to their connections. It does not block.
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
