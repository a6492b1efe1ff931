package transport

import (
	"runtime"
	"time"
)

const (
	// maxOutput is the approximate size of one write.
	maxOutput = 256 << 10
	// firstFrames is how many frames a call may send before it takes turns with others.
	firstFrames = 4
	// mostRounds limits the consecutive writes by a goroutine that has other work to do, such as the reader or a
	// handler. If output is still pending after that many writes, a new goroutine takes over.
	mostRounds = 4
)

// sender is the sending half of a connection. conn.mu guards its fields, except for parts.
type sender struct {
	encoder encoder
	// out is the pending output, or nil. writing is set while a goroutine writes; that goroutine also writes
	// any output added meanwhile. promised is set while a goroutine is about to write.
	out               *output
	writing, promised bool
	// ended is set once the sending side is shut down. A further write would fail, and close the connection before the
	// client has read everything.
	ended bool
	// wrote is the last tick at which output made progress. backlog measures the socket's send queue. unreached is
	// the size of that queue at the last measurement.
	wrote     uint32
	backlog   backlog
	unreached int64
	// given counts the bytes that were handed to a writing goroutine. flushed counts the bytes that have been
	// written. sent is the output offset at which the last DATA frame ends. moved is the tick at which that
	// frame was added.
	given, flushed, sent int64
	moved                uint32
	// acks counts the ping acks in the pending output. later is the timer that flushes them if there is no other
	// output. busy is set if a call has sent anything since the last ping.
	acks  int
	later *time.Timer
	busy  bool
	// probed is set while the ack of a windowProbe ping is delayed. probedAt is the output offset at which the last
	// such ack ends.
	probed   bool
	probedAt int64
	corks    corks

	// sendWindow is the connection's send window. initialWindow is the send window of a new stream.
	// maxFrame is the largest frame to send.
	sendWindow, initialWindow int64
	maxFrame                  int
	// headerList is the size of the largest header list that the client accepts.
	headerList int
	// line holds the calls that have queued data and an open stream window, and so wait only for the
	// connection. They send in round-robin order, and turn is the index of the next call. queued is the total
	// size of all calls' queues.
	line   []*Call
	turn   int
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

// sendQueueLocked sends the first frames of a call's queue, and adds the call to c.line if data remains.
func (c *conn) sendQueueLocked(s *Call) {
	if s.inLine {
		return
	}
	for range firstFrames {
		if len(s.queue) == 0 || c.outputLen() >= maxOutput || !c.sendFrameLocked(s) {
			break
		}
	}
	c.lineUpLocked(s)
}

// lineUpLocked adds a call to c.line if it has queued data and its stream's window is open.
func (c *conn) lineUpLocked(s *Call) {
	if len(s.queue) > 0 && !s.inLine && s.sendWindow > 0 {
		s.inLine, s.lineAt = true, int32(len(c.line))
		c.line = append(c.line, s)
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
	c.moved, c.sent = c.server.ticks.Load(), c.given+int64(out.len()+n)
	s.moved, s.sent = c.moved, c.sent
	c.busy = true
	for len(s.queue) > 0 {
		p := &s.queue[0]
		if n == 0 && len(p.data) > 0 {
			return true
		}
		if len(p.data) > n {
			out.add(piece{data: p.data[:n]}, c.copyOutput)
			p.data, p.divided = p.data[n:], true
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

// pumpLocked sends data for the calls in c.line, round-robin, one frame at a time.
func (c *conn) pumpLocked() {
	for len(c.line) > 0 && c.sendWindow > 0 && c.outputLen() < maxOutput {
		if c.turn >= len(c.line) {
			c.turn = 0
		}
		s := c.line[c.turn]
		if c.sendFrameLocked(s) && len(s.queue) > 0 && s.sendWindow > 0 {
			c.turn++
			continue
		}
		c.leaveLineLocked(c.turn)
		c.sentLocked(s)
	}
}

// leaveLineLocked removes the call at the given index from c.line.
func (c *conn) leaveLineLocked(at int) {
	last := len(c.line) - 1
	c.line[at].inLine, c.line[last].lineAt = false, int32(at)
	c.line[at], c.line[last] = c.line[last], nil
	c.line = c.line[:last]
}

// sentLocked is called after a call has sent data. If the call's queue is now short, it wakes the goroutine that
// waits to send more. If the queue is empty and s.ending is set, it finishes the call.
func (c *conn) sentLocked(s *Call) {
	if s.drained != nil && s.queued < streamQueue {
		s.drained.Broadcast()
	}
	if s.ending && !s.over && len(s.queue) == 0 {
		s.finishLocked()
	}
}

// dropQueueLocked discards a call's queue.
func (c *conn) dropQueueLocked(s *Call) {
	if len(s.queue) > 0 {
		if p := &s.queue[0]; p.divided && !c.copyOutput && (c.writing || c.out != nil) {
			// An earlier part of the buffer may still be in the output, so free the buffer after that
			// output is written.
			c.outLocked().add(piece{buffer: p.buffer}, false)
			p.buffer = nil
		}
		go freeAll(s.queue) // Use a goroutine, because the buffers' pool may take c.mu.
	}
	c.queued -= s.queued
	s.queue, s.queued = nil, 0
	if s.inLine {
		c.leaveLineLocked(int(s.lineAt))
	}
}

// flushSoon is like flush, for a handler's goroutine. The first caller yields before it writes, so that
// other handlers can add their answers to the same write.
func (c *conn) flushSoon() {
	c.mu.Lock()
	if c.promised || c.writing {
		c.mu.Unlock()
		return
	}
	c.promised = true
	c.mu.Unlock()
	runtime.Gosched()
	c.mu.Lock()
	c.promised = false
	c.mu.Unlock()
	c.flush()
}

// flush writes the pending output, or leaves it to the goroutine that is already writing. It may block only on
// a small write to a connection whose socket is not directly accessible, as with TLS.
func (c *conn) flush() { c.write(false) }

// flushAll is like flush, but blocks if the client does not read.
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
	if !c.writing && (c.ended || c.err != nil) {
		c.dropOutLocked()
	}
	if c.writing || c.out == nil {
		c.mu.Unlock()
		return
	}
	c.writing, c.wrote = true, c.server.ticks.Load()
	c.writeLocked(wait)
}

// writeLocked writes until no output is left, and releases mu. Unless wait is set, it hands long writes to a
// new goroutine, so that the output of other calls cannot hold up the reader or a handler. REQUIRES: the caller
// has set c.writing.
func (c *conn) writeLocked(wait bool) {
	for rounds := 0; c.out != nil && c.err == nil; rounds++ {
		if !wait && (rounds == mostRounds || c.in.socket == nil && c.outputLen() > minMaxFrame) {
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
		c.out, c.acks, c.wrote = nil, 0, c.server.ticks.Load()
		c.given += int64(out.len())
		c.mu.Unlock()
		left, err := c.writeOut(out, wait)
		if len(left) > 0 && err == nil {
			go func() {
				_, err := c.in.socket.send(left, true)
				c.written(out, err)
				c.writeLocked(true)
			}()
			return
		}
		c.written(out, err)
	}
	c.writing = false
	if c.err != nil {
		c.dropOutLocked()
	}
	c.room.Broadcast()
	c.mu.Unlock()
}

// dropOutLocked discards the pending output.
func (c *conn) dropOutLocked() {
	if c.out != nil && len(c.out.references) > 0 {
		go c.out.release() // Use a goroutine, because the buffers' pool may take c.mu.
	}
	c.out = nil
}

// writeOut writes the given output to the connection. Unless wait is set, it returns the parts that it cannot write
// without blocking.
func (c *conn) writeOut(out *output, wait bool) (left [][]byte, err error) {
	if c.in.socket == nil {
		_, err := c.nc.Write(out.b) // Without a socket all pieces are copied, so out.b is the whole output.
		return nil, err
	}
	c.parts = out.parts(c.parts[:0])
	left, err = c.in.socket.send(c.parts, wait)
	if cap(c.parts) > maxParts {
		c.parts = nil
	}
	return left, err
}

// written cleans up after a write, successful or not. It returns with mu held.
func (c *conn) written(out *output, err error) {
	out.release()
	clear(c.parts) // Stale entries would pin the sent buffers.
	c.server.outputs.Put(out)
	if err != nil {
		c.close(err)
	}
	c.mu.Lock()
	c.flushed = c.given
	c.pumpLocked()
	c.room.Broadcast()
}
