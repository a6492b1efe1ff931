package transport

import (
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// After sending GOAWAY, the server reads and discards input, up to lingerBytes and for at most lingerTime. Closing a
// socket with unread input causes a TCP reset, which could keep the client from receiving the GOAWAY.
const (
	lingerBytes = 1 << 20
	lingerTime  = time.Second
)

// conn is a client's connection.
type conn struct {
	server *Server
	nc     net.Conn
	// base is the parent context of all calls. It carries gRPC's peer.Peer, which describes the client.
	base context.Context //nolint:containedctx // It is the parent of the calls' contexts.
	// copyOutput is set if the pieces of output must be copied into one buffer. Otherwise a layer such as TLS would
	// write each piece separately.
	copyOutput bool
	// lastReadAt is when the client's input last arrived, as a reading of the coarse clock Server.ticks.
	lastReadAt atomic.Uint32
	// client owns the claims of the calls.
	client memory.Client
	// flow identifies the connection among the senders of uploads.
	flow uint64

	// The reader goroutine (receive.go) owns the fields between here and mu.
	in           input
	decoder      decoder
	requestCache [maxCachedRequests]*request
	// gotSettings is set once the client's first SETTINGS frame has arrived.
	gotSettings bool
	block       headerBlock
	// lastID is the ID of the last stream that the client opened.
	lastID uint32
	// maxIdleResetID is the highest stream ID that the client has reset without opening the stream.
	maxIdleResetID uint32
	// owedWindow counts the bytes received since the last WINDOW_UPDATE.
	owedWindow int
	// idleFrames counts the consecutive frames that advance no call, such as SETTINGS or empty DATA frames. See
	// maxIdleFrames.
	idleFrames int
	// freeResets is how many more RST_STREAM frames are exempt from maxIdleFrames.
	freeResets int
	// idleSince is when the idleFrames count began, on the server's coarse clock (Server.ticks).
	idleSince uint32
	pings     pings
	// newCalls holds the calls whose headers arrived in the latest read from the socket.
	newCalls []*Call
	// ready holds the calls that can start, because enough of their request has arrived.
	ready []*Call
	// closingPingAcked is set once the client has acknowledged the ping that starts a graceful close.
	closingPingAcked bool

	// mu guards the fields below, and some fields of each [Call]. callContext.ctxMu may be taken while mu is held.
	mu    sync.Mutex
	calls map[uint32]*Call
	// err is the reason why the connection ended, or nil while it is open.
	err error
	// writeCond blocks the reader goroutine while there is too much unsent output, or while too many canceled calls are
	// still running.
	writeCond sync.Cond
	// orphans counts the canceled calls that are still running.
	orphans int
	// httpRequests counts the plain HTTP requests, which Config.HTTP serves.
	httpRequests int
	// incompleteBytes is the memory, in bytes, of the requests that are partly received or are waiting to run.
	// maxIncompleteBytes limits it.
	incompleteBytes int
	// unreadBytes is the size of the messages without a claim that the client had stopped reading at the last tick.
	unreadBytes int
	uploads     uploads
	budget      budget
	endedEarly  recentStreams
	deadlines   deadlines
	closing     closing
	// pingedAt is when the unanswered keepalive ping was sent, in Server.ticks. It is 0 if there is no such ping.
	pingedAt uint32
	// lastAnswers is the batch of answers that most recently scheduled a flush of this connection, or nil.
	// [Answers.Add] checks this field, so that a batch schedules only one flush.
	lastAnswers *Answers

	sender
}

func (s *Server) newConn(nc net.Conn, info credentials.AuthInfo) *conn {
	c := &conn{server: s, nc: nc, calls: map[uint32]*Call{}, flow: s.numAccepted.Add(1)}
	c.base = peer.NewContext(context.Background(), &peer.Peer{
		Addr: nc.RemoteAddr(), LocalAddr: nc.LocalAddr(), AuthInfo: info,
	})
	c.writeCond.L = &c.mu
	c.decoder.maxSize = tableBytes
	c.in.init(nc, &s.inputs)
	c.copyOutput = c.in.socket == nil
	c.backlog = newBacklog(nc)
	c.sendWindow = defaultWindow
	c.initialWindow = defaultWindow
	c.maxFrame = minMaxFrame
	c.peerMaxHeaderList = math.MaxInt32
	c.lastReadAt.Store(s.ticks.Load())
	return c
}

// sendPreface sends the server's SETTINGS and enlarges the connection's flow-control window.
func (c *conn) sendPreface() {
	c.mu.Lock()
	out := c.outLocked()
	at := len(out.b)
	b := appendFrame(out.b, 0, frameSettings, 0, 0)
	if n := c.server.cfg.MaxStreams; n > 0 {
		b = appendSetting(b, settingMaxStreams, n)
	}
	if n := c.server.firstWindow; n != defaultWindow {
		b = appendSetting(b, settingInitialWindow, uint32(n))
	}
	b = appendSetting(b, settingMaxHeaderList, maxHeaderList)
	setLength(b, at)
	out.b = appendWindowUpdate(b, 0, connWindow-defaultWindow)
	c.mu.Unlock()
	c.flush()
}

// serve reads the connection until it ends. It calls onReady after the client's preface and first SETTINGS.
func (c *conn) serve(onReady func()) {
	c.sendPreface()
	err := c.read(onReady)
	if connErr, ok := errors.AsType[*connError](err); ok {
		c.sendGoAway(connErr)
	}
	c.close(err)
	c.mu.Lock()
	c.setUnreadLocked(0)
	for _, s := range c.newCalls {
		s.releaseClaimLocked()
	}
	openCalls := slices.Collect(maps.Values(c.calls))
	c.mu.Unlock()
	for _, s := range openCalls {
		c.abandon(s)
	}
	c.flush() // The connection is closed, so this only frees the unsent output.
	c.in.from = c.in.to
	c.in.release()
}

// close closes the connection. Any goroutine may call it, any number of times.
func (c *conn) close(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = err
	}
	c.deadlines.stopLocked()
	if c.ackTimer != nil {
		c.ackTimer.Stop()
	}
	c.writeCond.Broadcast()
	c.mu.Unlock()
	_ = c.nc.Close()
}

// sendGoAway sends GOAWAY and gives the client a moment to read it.
func (c *conn) sendGoAway(connErr *connError) {
	c.mu.Lock()
	out := c.outLocked()
	out.b = appendGoAway(out.b, c.lastID, connErr.code, connErr.reason)
	c.mu.Unlock()
	_ = c.nc.SetDeadline(now().Add(lingerTime))
	if c.endSending() {
		_, _ = io.CopyN(io.Discard, c.nc, lingerBytes)
	}
}

// endSending flushes the output and shuts down the sending side. It reports whether the shutdown
// succeeded.
func (c *conn) endSending() bool {
	c.flushAll()
	c.mu.Lock()
	for c.writing && c.err == nil {
		c.writeCond.Wait() // Another goroutine is writing.
	}
	c.writeClosed = true
	c.mu.Unlock()
	halfCloser, ok := c.nc.(interface{ CloseWrite() error })
	return ok && halfCloser.CloseWrite() == nil
}

// removeLocked removes a call from the connection. Nothing more is sent for the call.
func (c *conn) removeLocked(s *Call) {
	if s.closed {
		return
	}
	s.closed = true
	if s.request.http && c.calls[s.id] == s {
		c.httpRequests--
	}
	delete(c.calls, s.id)
	c.uncorkLocked(s)
	c.dropQueueLocked(s)
	c.releaseRequestLocked(s)
	if s.budget != nil {
		c.releaseBudgetLocked(s)
	}
	if s.running {
		c.orphans++
	}
	if s.drained != nil {
		s.drained.Broadcast()
	}
	if len(c.calls) == 0 {
		c.closing.lastCallEndedLocked(c)
	}
}

// releaseRequestLocked releases the memory reserved for the call's request, and removes the call from [uploads].
func (c *conn) releaseRequestLocked(s *Call) {
	c.incompleteBytes -= int(s.heldBytes)
	s.heldBytes = 0
	if s.closed {
		s.releaseClaimLocked()
		closeClaim(&s.answerClaim)
	}
	c.uploads.leaveLocked(s)
	c.uploads.releaseSlotLocked(c, s)
}

// handlerReturnedLocked records that the call's handler has returned.
func (c *conn) handlerReturnedLocked(s *Call) {
	if !s.running {
		return
	}
	s.running = false
	// Nothing counts the request any more, and the answer may wait long for the client.
	s.body = nil
	s.onEnd = nil
	s.releaseClaimLocked()
	c.uncorkLocked(s)
	c.server.handlers.Done()
	if s.closed {
		c.orphans--
		c.writeCond.Broadcast()
	}
}

// abandon ends a call whose client no longer waits for it.
func (c *conn) abandon(s *Call) {
	c.mu.Lock()
	if s.closed {
		c.mu.Unlock()
		return
	}
	c.removeLocked(s)
	c.mu.Unlock()
	s.cancelHandler(context.Canceled)
}

// recentStreams holds the IDs of the last few streams that the server ended early. A frame that still arrives for such
// a stream is not a protocol error.
type recentStreams struct {
	ids  [64]uint32
	next int
}

func (r *recentStreams) add(id uint32) {
	r.ids[r.next%len(r.ids)] = id
	r.next++
}

func (r *recentStreams) has(id uint32) bool { return slices.Contains(r.ids[:], id) }
