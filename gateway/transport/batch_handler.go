package transport

import (
	"errors"
	"time"
)

// HandleBatch registers a batch handler for the given methods. Calls that arrive in one socket read form one batch, and
// get no goroutines of their own. The handler usually runs on the goroutine that reads the connection, and must not
// block.
//
// The handler must do one of two things with each call:
//   - Pass the call on with Call.Serve.
//   - Answer the call exactly once through Answers. This may happen later, on another goroutine.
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

// Serve hands a call from a batch handler (see HandleBatch) over to the registered service.
//
// REQUIRES: the call is unanswered, and the batch handler has not returned.
func (s *Call) Serve() { s.conn.server.assign(s) }

// ErrTimeLimit means that a call has exceeded the time limit that was passed to [Call.OnEnd].
var ErrTimeLimit = errors.New("transport: the call exceeded its time limit")

// OnEnd registers a callback for giving up on a call. The callback runs at most once, on the first of these events:
//   - The call is canceled, or the client's deadline passes. The callback receives the context's error.
//   - The server's own timeLimit passes. The callback receives ErrTimeLimit. The call and its context stay open.
//
// If the context has already ended, OnEnd runs the callback at once.
//
// NB: the callback can race with the normal answer. The caller must ensure that only one of them answers the call.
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

// Answers collects the answers of a batch handler, so that all answers for a connection go out in one write.
// It is not safe for concurrent use.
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
