package transport

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// lingerBytes and lingerTime bound what is read of a client that was told that the connection
// ends: to close it before would take back what was sent.
const (
	lingerBytes = 1 << 20
	lingerTime  = time.Second
)

// conn is a client's connection.
type conn struct {
	server *Server
	nc     net.Conn
	// base is the context of all calls; it has the peer.
	base context.Context //nolint:containedctx // Calls are made of it.
	// copies says that what is written is put into one piece: something lies between us and
	// the socket that would write pieces one by one.
	copies bool
	// heard is when something came last, by the ticks of the server.
	heard atomic.Uint32

	// The fields up to mu's are for who reads the connection (receive.go).
	in      input
	decoder decoder
	known   [knownRequests]*request
	// settled says that the first SETTINGS have come.
	settled bool
	block   headerBlock
	// lastID is the last stream that was opened, neverOpened the last that was reset before that.
	lastID, neverOpened uint32
	// window is how much more may come on all streams, received what has come since that was
	// made larger.
	window, received int
	// idle counts frames that bring nothing, one after the other, since the tick idleSince.
	// resettable is how many calls the client has opened and not reset.
	idle, resettable int
	idleSince        uint32
	pings            pings
	// opened are the calls that what was read last has opened, and ready those that can be
	// started.
	opened, ready []*Call
	// heardClosing says that the client has heard that the connection is to end.
	heardClosing bool

	// mu guards the fields below, and those of calls that say so. Nothing is taken after it.
	mu    sync.Mutex
	calls map[uint32]*Call
	// err is why the connection has ended, nil as long as it has not.
	err error
	// room is told when waitForRoom may go on.
	room sync.Cond
	// orphans counts the calls that run though their clients have given them up.
	orphans int
	// pages counts the calls that Config.HTTP serves.
	pages int
	// unfinished is the memory of messages that are not complete, by calls of one message.
	unfinished int
	large      uploads
	budgets    [answerKinds]budget
	forgotten  recentStreams
	deadlines  deadlines
	closing    closing
	// pinged is the tick at which the client was asked whether it is there, 0 if it was not.
	pinged uint32
	// gathered is who has answers to send, the last that came.
	gathered *Answers

	sender
}

func (s *Server) newConn(nc net.Conn, info credentials.AuthInfo) *conn {
	c := &conn{server: s, nc: nc, calls: map[uint32]*Call{}, window: connWindow}
	c.base = peer.NewContext(context.Background(), &peer.Peer{
		Addr: nc.RemoteAddr(), LocalAddr: nc.LocalAddr(), AuthInfo: info,
	})
	c.room.L = &c.mu
	c.decoder.max = tableBytes
	c.in.init(nc, &s.inputs)
	c.copies, c.backlog = c.in.socket == nil, newBacklog(nc)
	c.sendWindow, c.initialWindow, c.maxFrame = defaultWindow, defaultWindow, minMaxFrame
	c.headerList = math.MaxInt32
	c.heard.Store(s.ticks.Load())
	return c
}

// greet says what the client may do.
func (c *conn) greet() {
	c.mu.Lock()
	out := c.outLocked()
	at := len(out.b)
	b := appendFrame(out.b, 0, frameSettings, 0, 0)
	if n := c.server.cfg.MaxStreams; n > 0 {
		b = appendSetting(b, settingMaxStreams, n)
	}
	b = appendSetting(b, settingInitialWindow, streamWindow)
	b = appendSetting(b, settingMaxHeaderList, maxHeaderList)
	setLength(b, at)
	out.b = appendWindowUpdate(b, 0, connWindow-defaultWindow)
	c.mu.Unlock()
	c.flush()
}

// serve reads the connection until it ends. ready is called once the client has said what
// HTTP/2 wants it to say first.
func (c *conn) serve(ready func()) {
	c.greet()
	err := c.read(ready)
	var broken *connError
	if errors.As(err, &broken) {
		c.tellEnd(broken)
	}
	c.close(err)
	c.mu.Lock()
	left := make([]*Call, 0, len(c.calls))
	for _, s := range c.calls {
		left = append(left, s)
	}
	c.mu.Unlock()
	for _, s := range left {
		c.abandon(s, context.Canceled)
	}
	c.flush() // which lets go of what was not sent
	c.in.from = c.in.to
	c.in.release()
}

// close ends the connection. Anybody may call it, and again.
func (c *conn) close(err error) {
	if err == nil {
		err = io.EOF
	}
	c.mu.Lock()
	if c.err == nil {
		c.err = err
	}
	c.deadlines.stopLocked()
	if c.later != nil {
		c.later.Stop()
	}
	c.room.Broadcast()
	c.mu.Unlock()
	_ = c.nc.Close()
}

// tellEnd tells the client why the connection ends, and gives it a moment to read that.
func (c *conn) tellEnd(why *connError) {
	c.mu.Lock()
	out := c.outLocked()
	out.b = appendGoAway(out.b, c.lastID, why.code, why.reason)
	c.mu.Unlock()
	c.linger()
}

// linger sends what is left, and closes the connection to the client's eyes before it is
// closed.
func (c *conn) linger() {
	_ = c.nc.SetDeadline(now().Add(lingerTime))
	if c.endSending() {
		_, _ = io.CopyN(io.Discard, c.nc, lingerBytes)
	}
}

// endSending sends what is left, and tells the client that nothing follows. It returns false if
// that can not be said, or not any more.
func (c *conn) endSending() bool {
	c.flushAll()
	c.mu.Lock()
	for c.writing && c.err == nil {
		c.room.Wait() // Somebody else writes it.
	}
	c.ended = true
	c.mu.Unlock()
	half, ok := c.nc.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}

// removeLocked takes a call from the connection: nothing will be sent of it any more.
func (c *conn) removeLocked(s *Call) {
	if s.over {
		return
	}
	s.over = true
	if s.isPage() && c.calls[s.id] == s {
		c.pages--
	}
	delete(c.calls, s.id)
	c.uncorkLocked(s)
	c.dropQueueLocked(s)
	c.releaseLocked(s)
	if s.budget != nil {
		c.dischargeLocked(s)
	}
	if s.running {
		c.orphans++
	}
	if s.drained != nil {
		s.drained.Broadcast()
	}
	if len(c.calls) == 0 {
		c.closing.emptyLocked(c)
	}
}

// releaseLocked notes that nothing of the call's message is left to come.
func (c *conn) releaseLocked(s *Call) {
	c.unfinished -= int(s.held)
	s.held = 0
	c.large.leaveLocked(s)
	c.large.endTurnLocked(c, s)
}

// returnedLocked notes that nobody has the call any more but the connection.
func (c *conn) returnedLocked(s *Call) {
	if !s.running {
		return
	}
	s.running = false
	c.uncorkLocked(s)
	c.server.handlers.Done()
	if s.over {
		c.orphans--
		c.room.Broadcast()
	}
}

// abandon ends a call that nobody waits for any more.
func (c *conn) abandon(s *Call, err error) {
	c.mu.Lock()
	if s.over {
		c.mu.Unlock()
		return
	}
	c.removeLocked(s)
	c.mu.Unlock()
	s.giveUp(err)
}

// giveUp tells whoever has the call that its client does not want the answer any more.
func (s *Call) giveUp(err error) {
	s.end(err)
	if s.incoming != nil {
		s.incoming.close(status.FromContextError(err).Err())
	}
	s.tellEnded(err)
}

// recentStreams are the streams that we have ended last: what still comes of them is no
// mistake of the client.
type recentStreams struct {
	ids  [64]uint32
	next int
}

func (r *recentStreams) add(id uint32) {
	r.ids[r.next%len(r.ids)] = id
	r.next++
}

func (r *recentStreams) has(id uint32) bool {
	for _, other := range r.ids {
		if other == id {
			return true
		}
	}
	return false
}
