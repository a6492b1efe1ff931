package transport

import (
	"container/list"
	"runtime"
	"time"
)

const (
	// maxOutput is a soft limit on the bytes that are buffered for one socket write.
	maxOutput = 256 << 10
	// maxBurstFrames is how many frames a call may send before it must take turns with other calls.
	maxBurstFrames = 4
	// maxRounds keeps a goroutine from being tied up in a flush. After this many socket writes, a new goroutine takes
	// over the writing.
	maxRounds = 4
	// maxParts limits the buffers in one socket write. It is Linux's IOV_MAX.
	maxParts = 1024
)

// sender is the sending half of a connection. All fields except sender.parts are guarded by conn.mu.
type sender struct {
	encoder encoder
	// out is the pending output, or nil.
	out *output
	// writing is set while a goroutine writes. That goroutine also writes any output that is added meanwhile.
	writing bool
	// flushPending is set while flushSoon is yielding to other goroutines and has yet to write the output.
	flushPending bool
	// writeClosed is set once the socket is shut down for writing. Later output must be dropped: writing it would fail,
	// and a failed write closes the connection while the client may still be reading.
	writeClosed bool
	// progressAt is the last time, in Server.ticks, that the output made progress toward the client.
	// Config.WriteTimeout is measured from this time.
	progressAt uint32
	// backlog is used to measure the socket's send queue in the kernel.
	backlog backlog
	// backlogBytes is the last measured size of the socket's send queue.
	backlogBytes int64
	// submitted is the number of bytes that were handed to a writing goroutine.
	submitted int64
	// flushed is the number of bytes that were written.
	flushed int64
	// lastDataEnd is the offset in the connection's outgoing byte stream at which the last DATA frame ends.
	lastDataEnd int64
	// lastDataAt is the value of Server.ticks when the last DATA frame was added to the output.
	lastDataAt uint32
	// acks counts the ping acks in the pending output.
	acks int
	// ackTimer flushes the ping acks if no other output follows.
	ackTimer *time.Timer
	// sentSincePing is set if a call has sent anything since the client's last ping.
	sentSincePing bool
	// probePending is set while the server delays its ack of a [windowProbe] ping.
	probePending bool
	// probeAckEnd is the offset in the connection's output just after the last ack of a [windowProbe] ping.
	probeAckEnd int64
	corks       corks

	// sendWindow is the connection's send window.
	sendWindow int64
	// initialWindow is the send window of a new stream.
	initialWindow int64
	// maxFrame is the size of the largest frame to send.
	maxFrame int
	// peerMaxHeaderList is the size of the largest header list that the client accepts.
	peerMaxHeaderList int
	// activeCalls is the round-robin queue of the calls that have both unsent data and an open stream window.
	activeCalls list.List
	// queued is the total size of all calls' queues.
	queued int

	// parts is scratch space of the writing goroutine.
	parts [][]byte
}

func (c *conn) outLocked() *output {
	if c.out == nil {
		c.out = c.server.outputs.Get().(*output)
	}
	return c.out
}

func (c *conn) outputLen() int {
	if c.out == nil {
		return 0
	}
	return c.out.len()
}

// mayBypassQueueLocked reports whether a call may send right away, without waiting for its turn in c.activeCalls. To
// keep the calls in c.activeCalls from starving, a call may overtake them only while the output buffer is less than
// half full.
func (c *conn) mayBypassQueueLocked() bool {
	if c.activeCalls.Len() > 0 {
		return c.outputLen() < maxOutput/2
	}
	return c.outputLen() < maxOutput
}

// sendQueueLocked sends the first frames of a call's queue at once, and schedules the rest.
func (c *conn) sendQueueLocked(s *Call) {
	if s.activeElem != nil {
		return
	}
	for range maxBurstFrames {
		if len(s.queue) == 0 || !c.mayBypassQueueLocked() || !c.sendFrameLocked(s) {
			break
		}
	}
	c.scheduleSendLocked(s)
}

// scheduleSendLocked adds s to the queue of calls that take turns to send. It does nothing if s has no data, or if its
// flow-control window is closed.
func (c *conn) scheduleSendLocked(s *Call) {
	if len(s.queue) > 0 && s.activeElem == nil && s.sendWindow > 0 {
		s.activeElem = c.activeCalls.PushBack(s)
	}
}

// sendFrameLocked sends one DATA frame. It returns false if flow control allows none.
func (c *conn) sendFrameLocked(s *Call) bool {
	n := int(min(int64(s.queued), s.sendWindow, c.sendWindow, int64(c.maxFrame)))
	if n <= 0 {
		return false
	}
	out := c.outLocked()
	out.b = appendFrame(out.b, n, frameData, 0, s.id)
	s.sendWindow -= int64(n)
	c.sendWindow -= int64(n)
	s.queued -= n
	c.queued -= n
	c.lastDataAt = c.server.ticks.Load()
	c.lastDataEnd = c.submitted + int64(out.len()+n)
	s.progressAt = c.lastDataAt
	s.lastDataEnd = c.lastDataEnd
	c.sentSincePing = true
	for len(s.queue) > 0 {
		p := &s.queue[0]
		if n == 0 && len(p.data) > 0 {
			return true
		}
		if len(p.data) > n {
			out.add(piece{data: p.data[:n]}, c.copyOutput)
			p.data = p.data[n:]
			p.isRemainder = true
			return true
		}
		n -= len(p.data)
		out.add(*p, c.copyOutput)
		*p = piece{}
		s.queue = s.queue[1:]
	}
	s.queue = nil
	return true
}

// pumpLocked sends the queued data of the calls in c.activeCalls. The calls take turns, one frame at a time.
func (c *conn) pumpLocked() {
	for c.activeCalls.Len() > 0 && c.sendWindow > 0 && c.outputLen() < maxOutput {
		s := c.activeCalls.Front().Value.(*Call)
		if c.sendFrameLocked(s) && len(s.queue) > 0 && s.sendWindow > 0 {
			c.activeCalls.MoveToBack(s.activeElem)
			continue
		}
		c.unscheduleSendLocked(s)
		c.afterSendLocked(s)
	}
}

// unscheduleSendLocked removes s from the queue of calls that are waiting to send.
func (c *conn) unscheduleSendLocked(s *Call) {
	if s.activeElem != nil {
		c.activeCalls.Remove(s.activeElem)
		s.activeElem = nil
	}
}

// afterSendLocked must run after a call has sent data. It wakes blocked senders if the call's queue has room again. It
// finishes the call if the call is ending and its queue is empty.
func (c *conn) afterSendLocked(s *Call) {
	if s.drained != nil && s.queued < maxStreamQueueBytes {
		s.drained.Broadcast()
	}
	if s.ending && !s.closed && len(s.queue) == 0 {
		s.finishLocked()
	}
}

// dropQueueLocked discards a call's queue.
func (c *conn) dropQueueLocked(s *Call) {
	if len(s.queue) > 0 {
		if p := &s.queue[0]; p.isRemainder && !c.copyOutput && (c.writing || c.out != nil) {
			// Do not free p.buffer yet: an unwritten frame may still point into it. Have it freed after the next write.
			c.outLocked().add(piece{buffer: p.buffer}, false)
			p.buffer = nil
		}
		go freeAll(s.queue) // Freeing a buffer may lock c.mu, so use another goroutine.
	}
	c.queued -= s.queued
	s.queue = nil
	s.queued = 0
	c.unscheduleSendLocked(s)
}

// flushSoon is like flush, but first yields, so that other handlers can add their answers to the same write.
func (c *conn) flushSoon() {
	c.mu.Lock()
	if c.flushPending || c.writing {
		c.mu.Unlock()
		return
	}
	c.flushPending = true
	c.mu.Unlock()
	runtime.Gosched()
	c.mu.Lock()
	c.flushPending = false
	c.mu.Unlock()
	c.flush()
}

// flush writes the pending output, unless another goroutine is already writing. It never blocks on a plain socket, but
// it can block on a wrapped connection, such as TLS.
func (c *conn) flush() { c.write(false) }

// flushAll is like flush, but writes all output on the calling goroutine. It blocks while the socket is full.
func (c *conn) flushAll() { c.write(true) }

// flushAsync is like flush, but never blocks.
func (c *conn) flushAsync() {
	if c.in.socket != nil {
		c.write(false)
		return
	}
	c.mu.Lock()
	idle := c.writing || c.out == nil
	c.mu.Unlock()
	if !idle {
		go c.write(true)
	}
}

func (c *conn) write(wait bool) {
	c.mu.Lock()
	if !c.writing && (c.writeClosed || c.err != nil) {
		c.dropOutLocked()
	}
	if c.writing || c.out == nil {
		c.mu.Unlock()
		return
	}
	c.writing = true
	c.progressAt = c.server.ticks.Load()
	c.writeLocked(wait)
}

// writeLocked writes until no output is left, and releases c.mu. REQUIRES: the caller has set c.writing.
func (c *conn) writeLocked(wait bool) {
	for rounds := 0; c.out != nil && c.err == nil; rounds++ {
		// If wait is false, hand the remaining output to a new goroutine after maxRounds writes, or before a large
		// write that might block.
		if !wait && (rounds == maxRounds || (c.in.socket == nil && c.outputLen() > minMaxFrame)) {
			c.mu.Unlock()
			go func() {
				c.mu.Lock()
				c.writeLocked(true)
			}()
			return
		}
		if c.isProbeDueLocked() {
			c.answerProbeLocked()
		}
		out := c.out
		c.out = nil
		c.acks = 0
		c.progressAt = c.server.ticks.Load()
		c.submitted += int64(out.len())
		c.mu.Unlock()
		left, err := c.writeOut(out, wait)
		if len(left) > 0 && err == nil {
			go func() {
				_, err := c.in.socket.send(left, true)
				c.finishWrite(out, err)
				c.writeLocked(true)
			}()
			return
		}
		c.finishWrite(out, err)
	}
	c.writing = false
	if c.err != nil {
		c.dropOutLocked()
	}
	c.writeCond.Broadcast()
	c.mu.Unlock()
}

// dropOutLocked discards the pending output.
func (c *conn) dropOutLocked() {
	if c.out != nil && len(c.out.references) > 0 {
		go c.out.release() // Releasing the buffers may lock c.mu, which is already held.
	}
	c.out = nil
}

// writeOut writes the given output to the connection. If wait is false, it returns the parts that it cannot
// write without blocking.
func (c *conn) writeOut(out *output, wait bool) (left [][]byte, err error) {
	if c.in.socket == nil {
		// Without direct access to the socket, as with TLS, all output has been copied into out.b.
		_, err := c.nc.Write(out.b)
		return nil, err
	}
	c.parts = out.parts(c.parts[:0])
	left, err = c.in.socket.send(c.parts, wait)
	if cap(c.parts) > maxParts {
		c.parts = nil
	}
	return left, err
}

// finishWrite cleans up after a write, successful or not. It returns with c.mu held.
func (c *conn) finishWrite(out *output, err error) {
	out.release()
	clear(c.parts) // Stale entries would pin the sent buffers.
	c.server.outputs.Put(out)
	if err != nil {
		c.close(err)
	}
	c.mu.Lock()
	c.flushed = c.submitted
	c.pumpLocked()
	c.writeCond.Broadcast()
}
