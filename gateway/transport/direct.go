package transport

import (
	"errors"
	"time"
)

// Direct registers handle for the given methods. The calls of these methods that arrive in one socket read are passed
// to handle as a batch, without a goroutine per call. The function handle usually runs on the connection's reader and
// must not block. For each call it must either invoke Call.Serve, or arrange for the call to be answered exactly once
// through Answers, possibly later and on another goroutine. REQUIRES: Server.Serve has not been called.
func (s *Server) Direct(handle func(calls []*Call), methods ...string) {
	s.direct = handle
	for _, name := range methods {
		s.methods[name].direct = true
	}
}

// Message returns the encoded request. The bytes are never overwritten, so the caller may keep
// them. REQUIRES: the Direct handler has not returned.
func (s *Call) Message() []byte {
	s.keep()
	return s.body[messagePrefix:]
}

// Len returns the size of the encoded request.
func (s *Call) Len() int { return len(s.body) - messagePrefix }

// Serve passes a call from a Direct handler on to the registered service. REQUIRES: the call was not
// answered, and the Direct handler has not returned.
func (s *Call) Serve() { s.conn.server.assign(s) }

// ErrLate reports that a call has outlasted the time limit given to OnEnd.
var ErrLate = errors.New("transport: the call exceeded its time limit")

// OnEnd registers a callback, which is called at most once. If the call is canceled (even before OnEnd) or its
// deadline passes, the callback receives the context's error. The argument late is an additional time limit. If that
// limit is reached first, the callback receives ErrLate, and the context stays valid. The callback may run while the
// call is being answered.
func (s *Call) OnEnd(ended func(error), late time.Time) {
	c := s.conn
	c.mu.Lock()
	s.ended, s.late = ended, late
	c.deadlines.addLocked(c, late)
	c.mu.Unlock()
	if err := s.Err(); err != nil {
		s.notifyEnded(err)
	}
}

func (s *Call) notifyEnded(err error) {
	s.conn.mu.Lock()
	if err == ErrLate && !s.late.IsZero() { //nolint:errorlint // The sentinel is never wrapped.
		s.conn.mu.Unlock()
		return // OnEnd was called again with a different time limit.
	}
	ended := s.ended
	s.ended = nil
	s.conn.mu.Unlock()
	if ended != nil {
		ended(err)
	}
}

// Flush writes the answers that are pending on the call's connection, whichever Answers value they were added
// to. It does not block.
func (s *Call) Flush() { s.conn.flushAsync() }

// Answers batches the answers to Direct calls, so that each connection needs one write. It is not
// safe for concurrent use.
type Answers struct{ conns []*conn }

// Add answers a call. It sends nothing if the call has ended.
func (a *Answers) Add(s *Call, answer any, err error) {
	c := s.conn
	s.answer(answer, err)
	c.mu.Lock()
	first := c.gathered != a
	c.gathered = a
	c.mu.Unlock()
	if first {
		a.conns = append(a.conns, c)
	}
}

// Send writes the added answers to their connections. It does not block.
func (a *Answers) Send() {
	for i, c := range a.conns {
		c.mu.Lock()
		if c.gathered == a {
			c.gathered = nil
		}
		c.mu.Unlock()
		c.flushAsync()
		a.conns[i] = nil
	}
	a.conns = a.conns[:0]
}
