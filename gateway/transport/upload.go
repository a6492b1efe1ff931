package transport

import (
	"container/list"
	"encoding/binary"
)

func (c *conn) takeData(stream uint32, flags byte, p []byte) error {
	if stream == 0 {
		return errStreamZero
	}
	if stream > c.lastID {
		return errIdleStream
	}
	length, end := len(p), flags&flagEndStream != 0
	// The connection's window is reopened at once, so that an unread stream does not block other streams.
	// Each stream is still limited by its own window.
	if c.window -= length; c.window < 0 {
		return errOverrun
	}
	if c.received += length; c.received >= connWindow/4 {
		c.grant(0, c.received)
		c.window += c.received
		c.received = 0
	}
	p, err := unpad(flags, p)
	if err != nil {
		return err
	}
	if len(p) > 0 {
		c.idle = 0
	} else if !end {
		if err := c.countIdle(); err != nil {
			return err
		}
	}
	s := c.find(stream)
	if s == nil || s.complete {
		if !c.wasForgotten(stream) {
			c.reset(stream, codeClosed)
		}
		return nil
	}
	s.received += len(p)
	if n := s.request.length; n >= 0 && s.received > n {
		c.reset(stream, codeProtocol)
		return nil
	}
	switch {
	case s.incoming != nil:
		if !s.incoming.put(p, length) {
			c.reset(stream, codeFlowControl)
			return nil
		}
	case s.refusal != nil || s.request.httpStatus != 0:
		// The call is refused: discard the data.
		if length > 0 && !end {
			c.grant(stream, length)
		}
	case end && len(s.body) == 0:
		s.body, s.ownsBody = p, false
	default:
		if s.window -= length; s.window < 0 {
			c.reset(stream, codeFlowControl)
			return nil
		}
		if !c.collect(s, p) {
			return nil
		}
	}
	if end {
		c.completed(s)
	}
	return nil
}

// collect buffers a part of a unary request. It returns false if the call has ended.
func (c *conn) collect(s *Call, p []byte) bool {
	most := c.server.cfg.MaxMessageBytes
	length := lengthOf(s.body, p)
	n := len(s.body) + len(p)
	if length > most {
		s.refusal = tooLarge(uint64(length), most)
	} else if n > length+messagePrefix {
		s.refusal = cardinality(manyMessages)
	}
	if s.refusal != nil {
		s.body = nil
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.calls[s.id] == s {
			s.refuseLocked()
		}
		return false
	}
	if n > cap(s.body) && !c.makeRoom(s, n, length+messagePrefix) {
		return false
	}
	progress := n/minMaxFrame > len(s.body)/minMaxFrame
	s.body, s.ownsBody = append(s.body, p...), true
	// Grant one byte more than the message needs. Otherwise an illegal second message would block on flow
	// control forever, instead of being detected.
	need := length + messagePrefix + 1 - n
	if !progress && need <= s.window {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.over {
		return false // The call's deadline has passed.
	}
	if progress {
		s.moved = c.server.ticks.Load()
	}
	if need > s.window {
		s.neededWindow += need - s.window
		s.window = need
	}
	// A large request needs a turn before its window is widened (see the type uploads). If no turn is free, the call
	// joins the queue only after it has used half of its window.
	if s.neededWindow > 0 && (s.hasUploadTurn || c.large.coming < maxUploads || s.window-s.neededWindow <= streamWindow/2) {
		c.large.askLocked(c, s)
	}
	return true
}

// lengthOf returns the length that a message's gRPC prefix announces. The start of the message is the concatenation
// of b and p. lengthOf returns 0 if the prefix is incomplete.
func lengthOf(b, p []byte) int {
	var prefix [messagePrefix]byte
	if n := copy(prefix[:], b); n+copy(prefix[n:], p) < messagePrefix {
		return 0
	}
	return int(binary.BigEndian.Uint32(prefix[1:]))
}

// ahead is the largest ratio of a message's buffer size to the bytes received so far. The limit is needed because a
// client may announce a long message and never send it.
const ahead = 8

// makeRoom grows the call's buffer to hold the first n bytes of a message. whole is the message's total size.
// makeRoom returns false if the call has ended.
func (c *conn) makeRoom(s *Call, n, whole int) bool {
	c.mu.Lock()
	if s.over {
		c.mu.Unlock()
		return false // The call's deadline has passed.
	}
	if s.window < s.neededWindow { // The client has exceeded the granted window.
		c.resetLocked(s.id, codeFlowControl)
		c.mu.Unlock()
		return false
	}
	// Allocate nothing beyond the granted window.
	room := max(n, min(whole, ahead*n, n+s.window-s.neededWindow))
	grown := room - int(s.heldBytes)
	most := maxUnfinished
	if whole <= minMaxFrame {
		most += shortReserve
	}
	if c.unfinished+grown > most {
		c.resetLocked(s.id, codeCalm)
		c.mu.Unlock()
		return false
	}
	c.unfinished += grown
	s.heldBytes, s.moved = int32(room), c.server.ticks.Load()
	c.mu.Unlock()
	s.body = append(make([]byte, 0, room), s.body...)
	return true
}

// uploads limits the concurrent requests that are larger than a stream's window, so that a connection does not
// buffer a large request for every stream. Each such request needs a turn, and at most maxUploads
// requests have a turn at the same time.
type uploads struct {
	coming  int
	waiting list.List // of *Call
}

// askLocked grants a call the window for the rest of its request. If the call has no upload turn and none is
// free, the call is queued instead.
func (u *uploads) askLocked(c *conn, s *Call) {
	if !s.hasUploadTurn {
		if u.coming >= maxUploads {
			if s.uploadElem == nil {
				s.uploadElem = u.waiting.PushBack(s)
			}
			return
		}
		u.coming++
		s.hasUploadTurn, s.moved = true, c.server.ticks.Load()
	}
	c.grantLocked(s.id, s.neededWindow)
	s.neededWindow = 0
}

// leaveLocked removes a call from the queue for upload turns.
func (u *uploads) leaveLocked(s *Call) {
	if s.uploadElem != nil {
		u.waiting.Remove(s.uploadElem)
		s.uploadElem = nil
	}
}

// endTurnLocked passes the upload turn of s, if it has one, to the next waiting call. s keeps the window that
// it was granted.
func (u *uploads) endTurnLocked(c *conn, s *Call) {
	if !s.hasUploadTurn {
		return
	}
	s.hasUploadTurn = false
	u.coming--
	for u.coming < maxUploads && u.waiting.Len() > 0 {
		s := u.waiting.Front().Value.(*Call)
		u.leaveLocked(s)
		u.askLocked(c, s)
	}
}
