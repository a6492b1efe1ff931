package transport

import (
	"errors"
	"time"
)

// Direct has handle take the calls of some methods that one read has brought, in place of a
// goroutine for each. It is called by who reads the connection, or lets it go on, and may not
// wait. Each call is answered later, once, by Answers, from anywhere, or given to the
// registered service by Serve.
// REQUIRES: Serve of the Server was not called yet.
func (s *Server) Direct(handle func(calls []*Call), methods ...string) {
	s.direct = handle
	for _, name := range methods {
		s.methods[name].direct = true
	}
}

// Message is the encoded request. Nobody writes to it, as long as somebody has a part of it.
// REQUIRES: the Direct handler has not returned.
func (s *Call) Message() []byte {
	s.keep()
	return s.body[messagePrefix:]
}

// Len is how long the encoded request is.
func (s *Call) Len() int { return len(s.body) - messagePrefix }

// Serve gives a call of a Direct handler to the registered service.
// REQUIRES: it was not answered, and the handler has not returned.
func (s *Call) Serve() { s.conn.server.assign(s) }

// ErrLate says that a call has lasted until the time that OnEnd was given.
var ErrLate = errors.New("transport: the call takes too long")

// OnEnd has ended called, once, when the client gives the call up or its deadline passes, with
// the error of its context, also if that has been; or at that time, with ErrLate: then the
// context goes on. It may be called while the call is being answered.
func (s *Call) OnEnd(ended func(error), late time.Time) {
	c := s.conn
	c.mu.Lock()
	s.ended, s.late = ended, late
	c.deadlines.addLocked(c, late)
	c.mu.Unlock()
	if err := s.Err(); err != nil {
		s.tellEnded(err)
	}
}

func (s *Call) tellEnded(err error) {
	s.conn.mu.Lock()
	if err == ErrLate && !s.late.IsZero() { //nolint:errorlint // It is our own.
		s.conn.mu.Unlock()
		return // OnEnd was called anew meanwhile, with another time.
	}
	ended := s.ended
	s.ended = nil
	s.conn.mu.Unlock()
	if ended != nil {
		ended(err)
	}
}

// Flush sends what other calls of the connection were answered by Answers that were not sent
// yet. It does not wait for the client.
func (s *Call) Flush() { s.conn.flushBeside() }

// Answers gathers answers to calls of Direct handlers, and writes those to one client at
// once. It is for one goroutine.
type Answers struct{ conns []*conn }

// Add answers a call. Of one that has ended nothing is sent.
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

// Send sends the answers. It does not wait for clients.
func (a *Answers) Send() {
	for i, c := range a.conns {
		c.mu.Lock()
		if c.gathered == a {
			c.gathered = nil
		}
		c.mu.Unlock()
		c.flushBeside()
		a.conns[i] = nil
	}
	a.conns = a.conns[:0]
}
