package transport

import "time"

// maxCorkDelay limits how long a message may wait to share a write with the messages of other streams.
const maxCorkDelay = 5 * time.Millisecond

// Corker combines messages on several streams of a connection into one socket write, much like TCP_CORK. Each stream
// must first opt in with UseCorks. The sender then calls Cork on each stream, sends the messages, and calls Uncork on
// each stream. The last Uncork does the write.
//
// All streams of a Server implement Corker.
type Corker interface {
	// UseCorks makes SendMsg hold back small messages while any stream of the connection is corked.
	//
	// REQUIRES: the stream has sent nothing yet.
	UseCorks()
	// Cork makes the connection hold back small messages until Uncork, for at most maxCorkDelay. It affects only the
	// streams that have called UseCorks. Any goroutine may call Cork at any time.
	Cork()
	// Uncork undoes Cork. It does nothing if the stream is not corked.
	Uncork()
}

var _ Corker = (*serverStream)(nil)

// corks tracks the corked streams of a connection (see [Corker]). conn.mu guards it.
type corks struct {
	// count is the number of streams that have called Cork and are still corked.
	count int
	// holding is set while the connection delays its output.
	holding bool
	// timer flushes the output after maxCorkDelay at the latest.
	timer *time.Timer
}

// UseCorks implements Corker.
func (ss *serverStream) UseCorks() { ss.usesCorks = true }

// Cork implements Corker.
func (ss *serverStream) Cork() {
	s := ss.call
	if s.corked.Load() {
		return
	}
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	// Skip a stream that has a backlog of unsent data. It cannot send soon, so corking it would only delay the
	// connection's other streams.
	if s.running && !s.closed && s.queued == 0 && !s.corked.Swap(true) {
		s.conn.corks.count++
	}
}

// Uncork implements Corker.
func (ss *serverStream) Uncork() {
	s := ss.call
	c := ss.call.conn
	if !s.corked.Load() {
		return
	}
	c.mu.Lock()
	c.uncorkLocked(s)
	last := c.corks.count == 0 && c.corks.holding
	c.mu.Unlock()
	if last {
		c.flushHeld()
	}
}

func (c *conn) uncorkLocked(s *Call) {
	if s.corked.Load() {
		s.corked.Store(false)
		c.corks.count--
	}
}

// holdLocked reports whether the latest message of s should stay in the output buffer instead of being flushed.
func (c *conn) holdLocked(s *Call) bool {
	if s.queued > 0 {
		c.uncorkLocked(s)
		return false
	}
	k := &c.corks
	switch {
	case k.count == 0:
		return false
	case k.timer == nil:
		k.timer = time.AfterFunc(c.server.maxCorkDelay, c.flushHeld)
	case !k.holding:
		k.timer.Reset(c.server.maxCorkDelay)
	}
	k.holding = true
	return true
}

func (c *conn) flushHeld() {
	c.mu.Lock()
	c.corks.holding = false
	c.corks.timer.Stop()
	c.mu.Unlock()
	c.flush()
}
