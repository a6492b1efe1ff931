package transport

import (
	"runtime"
	"time"
)

const (
	// maxOutput is about how much is written at a time.
	maxOutput = 256 << 10
	// firstFrames is how many frames a call may send before it takes turns with others.
	firstFrames = 4
	// mostRounds is how often somebody writes who has other things to do, while others add to
	// what is to be written.
	mostRounds = 4
)

// sender is the part of a connection that sends. conn.mu guards its fields but those of the
// one who writes.
type sender struct {
	encoder encoder
	// out is what is to be written next; nil if that is nothing. writing says that somebody
	// writes, and will write what comes meanwhile; promised that somebody is about to.
	out               *output
	writing, promised bool
	// ended says that the client was told that nothing follows. To write all the same would fail,
	// and close the connection before it has read everything.
	ended bool
	// wrote is the tick at which something was written last, while writing, or has reached the
	// client; backlog tells what has not, and unreached is what it told last.
	wrote     uint32
	backlog   backlog
	unreached int64
	// given is how many bytes there were in all outputs that somebody has begun to write, and
	// flushed how many of them are written. sent is where the last frame of a call ends, counted
	// so, and moved the tick at which it was sent.
	given, flushed, sent int64
	moved                uint32
	// acks is how many answers to pings are in out. If there is nothing else they wait for
	// later. busy says that something of a call was sent since the last ping.
	acks  int
	later *time.Timer
	busy  bool
	// probed is set while the answer to a windowProbe is put off; probedAt is given as it was after the last.
	probed   bool
	probedAt int64
	corks    corks

	// sendWindow is how much the client takes on all streams, initialWindow how much on one
	// that is opened, and maxFrame how long a frame may be.
	sendWindow, initialWindow int64
	maxFrame                  int
	// headerList is the size of the largest header list that the client takes.
	headerList int
	// line are the calls that could send if the connection could, and turn is whose turn it
	// is. queued is how much all calls have to send.
	line   []*Call
	turn   int
	queued int

	// parts is scratch of who writes.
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

// sendQueueLocked sends what a call has queued, as far as it can.
func (c *conn) sendQueueLocked(s *Call) {
	if s.lined {
		return
	}
	for range firstFrames {
		if len(s.queue) == 0 || c.outputLen() >= maxOutput || !c.sendFrameLocked(s) {
			break
		}
	}
	c.lineUpLocked(s)
}

// lineUpLocked has a call wait for its turn, if it could send something.
func (c *conn) lineUpLocked(s *Call) {
	if len(s.queue) > 0 && !s.lined && s.sendWindow > 0 {
		s.lined, s.lineAt = true, int32(len(c.line))
		c.line = append(c.line, s)
	}
}

// sendFrameLocked sends a frame of DATA. It returns false if windows do not let anything
// through.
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
			out.add(piece{data: p.data[:n]}, c.copies)
			p.data, p.divided = p.data[n:], true
			return true
		}
		n -= len(p.data)
		out.add(*p, c.copies)
		*p = piece{}
		s.queue = s.queue[1:]
	}
	s.queue = nil
	return true
}

// pumpLocked lets those that stand in line send, a frame each in turn.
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

// leaveLineLocked takes out who stands at a place.
func (c *conn) leaveLineLocked(at int) {
	last := len(c.line) - 1
	c.line[at].lined, c.line[last].lineAt = false, int32(at)
	c.line[at], c.line[last] = c.line[last], nil
	c.line = c.line[:last]
}

// sentLocked goes on with a call of which something was sent.
func (c *conn) sentLocked(s *Call) {
	if s.drained != nil && s.queued < streamQueue {
		s.drained.Broadcast()
	}
	if s.ending && !s.over && len(s.queue) == 0 {
		s.finishLocked()
	}
}

// dropQueueLocked lets go of what will not be sent.
func (c *conn) dropQueueLocked(s *Call) {
	if len(s.queue) > 0 {
		if p := &s.queue[0]; p.divided && !c.copies && (c.writing || c.out != nil) {
			// What was sent of it may still have to be written: it is freed behind that.
			c.outLocked().add(piece{buffer: p.buffer}, false)
			p.buffer = nil
		}
		go freeAll(s.queue) // Who gets it back may need the lock.
	}
	c.queued -= s.queued
	s.queue, s.queued = nil, 0
	if s.lined {
		c.leaveLineLocked(int(s.lineAt))
	}
}

// flushSoon is flush for a handler's goroutine. The first to come lets the others run before
// it writes, and they leave it to that one.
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

// flush writes what is to be sent, unless somebody writes: then that one will. It does not
// wait for a client that does not read, but where there is no socket for what is small.
func (c *conn) flush() { c.write(false) }

// flushAll is flush that waits.
func (c *conn) flushAll() { c.write(true) }

// flushBeside is flush for who may not wait in any case.
func (c *conn) flushBeside() {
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

// writeLocked writes until there is nothing left. It gives up mu. Unless wait is set it leaves
// what takes long to another goroutine: who reads the connection, or serves a stream, could else
// be kept by what others send.
// REQUIRES: the caller has set writing.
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

// dropOutLocked lets go of what will not be written.
func (c *conn) dropOutLocked() {
	if c.out != nil && len(c.out.references) > 0 {
		go c.out.release() // as in dropQueueLocked
	}
	c.out = nil
}

// writeOut writes an output, or what goes without waiting.
func (c *conn) writeOut(out *output, wait bool) (left [][]byte, err error) {
	if c.in.socket == nil {
		_, err := c.nc.Write(out.b) // Everything was copied there.
		return nil, err
	}
	c.parts = out.parts(c.parts[:0])
	left, err = c.in.socket.send(c.parts, wait)
	if cap(c.parts) > maxParts {
		c.parts = nil
	}
	return left, err
}

// written takes in that an output was written, or that this has failed. It returns with mu.
func (c *conn) written(out *output, err error) {
	out.release()
	clear(c.parts) // which would keep what was sent
	c.server.outputs.Put(out)
	if err != nil {
		c.close(err)
	}
	c.mu.Lock()
	c.flushed = c.given
	c.pumpLocked()
	c.room.Broadcast()
}
