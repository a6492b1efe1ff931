package transport

import (
	"errors"
	"time"
)

// A graceful close takes three steps, so that no call is lost:
//
//  1. The server sends GOAWAY and a ping. GOAWAY tells the client to open no more streams.
//  2. When the ping is answered, a second GOAWAY names the last stream that will be served.
//  3. When all calls are answered, the server shuts down its sending side and waits for the client to close.
//     The server waits because closing the socket first could discard the last answers.

// closingPing is the payload of the ping that follows the first GOAWAY.
const closingPing = "draining"

// closingPingTimeout limits the wait for the answer to closingPing.
const closingPingTimeout = 5 * time.Second

// closing is the state of a graceful close. conn.mu guards it.
type closing struct {
	step closingStep
	// last is the ID of the last stream that was accepted.
	last uint32
	// waitStart is when the current step began to wait for the client, on the server's coarse clock (Server.ticks).
	waitStart uint32
}

type closingStep uint8

const (
	stepOpen closingStep = iota
	stepAnnounced
	stepRefusing
	stepEmpty
)

var errDrained = errors.New("transport: the connection was closed by a graceful shutdown")

func (cl *closing) refuses() bool { return cl.step >= stepRefusing }

// drain begins a graceful close.
func (c *conn) drain() {
	c.mu.Lock()
	if c.closing.step == stepOpen {
		c.closing.step = stepAnnounced
		c.closing.waitStart = c.server.ticks.Load()
		out := c.outLocked()
		out.b = appendGoAway(out.b, maxStreamID, codeNone, "")
		out.b = appendPing(out.b, 0, []byte(closingPing))
	}
	c.mu.Unlock()
	c.flushAsync()
}

// refuseLocked sends the second GOAWAY of a graceful close, which names the last accepted stream. Later streams are
// refused.
func (cl *closing) refuseLocked(c *conn) {
	if cl.step != stepAnnounced {
		return
	}
	cl.step = stepRefusing
	out := c.outLocked()
	out.b = appendGoAway(out.b, cl.last, codeNone, "")
	if len(c.calls) == 0 {
		cl.lastCallEndedLocked(c)
	}
}

func (cl *closing) tickLocked(c *conn, now uint32) {
	if cl.step == stepAnnounced && now-cl.waitStart >= c.server.inTicks(closingPingTimeout) {
		cl.refuseLocked(c)
	}
	if cl.step != stepEmpty {
		return
	}
	if c.writing || c.backlogBytes > 0 {
		cl.waitStart = now // Keep waiting for pending output; conn.tick detects a stall.
	}
	// Give the client at least lingerTime to close its side. Double the wait as a safety margin, because the clock is
	// coarse.
	if now-cl.waitStart >= c.server.inTicks(2*lingerTime) {
		go c.close(errDrained)
	}
}

// lastCallEndedLocked continues a graceful close, if one is under way, after the connection's last call has ended.
func (cl *closing) lastCallEndedLocked(c *conn) {
	if cl.step != stepRefusing {
		return
	}
	cl.step = stepEmpty
	cl.waitStart = c.server.ticks.Load()
	go c.endSending()
}
