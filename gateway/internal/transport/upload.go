package transport

import (
	"container/list"
	"encoding/binary"
)

func (c *conn) handleData(stream uint32, flags byte, p []byte) error {
	if stream == 0 {
		return errStreamZero
	}
	if stream > c.lastID {
		return errIdleStream
	}
	length := len(p)
	end := flags&flagEndStream != 0
	// Replenish the connection's window without waiting for the handler. Otherwise one unread stream could block the
	// others.
	if c.owedWindow += length; c.owedWindow >= connWindow/4 {
		c.grant(0, c.owedWindow)
		c.owedWindow = 0
	}
	p, err := unpad(flags, p)
	if err != nil {
		return err
	}
	if len(p) > 0 {
		c.idleFrames = 0
	} else if !end {
		if err := c.countIdle(); err != nil {
			return err
		}
	}
	s := c.find(stream)
	if s == nil || s.requestComplete {
		if !c.wasEndedEarly(stream) {
			c.reset(stream, codeClosed)
		}
		return nil
	}
	s.receivedBytes += len(p)
	if n := s.request.length; n >= 0 && s.receivedBytes > n {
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
		s.body = p
		s.ownsBody = false
	default:
		if s.recvWindow -= length; s.recvWindow < 0 {
			c.reset(stream, codeFlowControl)
			return nil
		}
		if !c.collect(s, p) {
			return nil
		}
	}
	if end {
		c.handleEndStream(s)
	}
	return nil
}

// collect appends a part of a unary request to s.body. It returns false if the call has ended.
func (c *conn) collect(s *Call, p []byte) bool {
	limit := c.server.cfg.MaxMessageBytes
	length := lengthOf(s.body, p)
	n := len(s.body) + len(p)
	if length > limit {
		s.refusal = tooLarge(uint64(length), limit)
	} else if n > length+messagePrefix {
		s.refusal = cardinalityViolation(multipleMessagesText)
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
	totalSize := length + messagePrefix
	hasProgress := n/minMaxFrame > len(s.body)/minMaxFrame
	if hasProgress || n > cap(s.body) || totalSize-n >= s.recvWindow {
		room := c.makeRoom(s, p, totalSize, hasProgress)
		if room < 0 {
			return false
		}
		if room > cap(s.body) {
			s.body = append(make([]byte, 0, room), s.body...)
		}
	}
	s.body = append(s.body, p...)
	s.ownsBody = true
	return true
}

// lengthOf returns the length in a message's gRPC prefix, or 0 if the prefix is incomplete. The prefix may be split
// between the two slices.
func lengthOf(buffered, payload []byte) int {
	var prefix [messagePrefix]byte
	if n := copy(prefix[:], buffered); n+copy(prefix[n:], payload) < messagePrefix {
		return 0
	}
	return int(binary.BigEndian.Uint32(prefix[1:]))
}

// maxAllocRatio is how many bytes may be allocated without a claim for each byte received. It keeps a client from taking up
// memory just by announcing a long message.
const maxAllocRatio = 8

// makeRoom obtains the memory and the flow-control window for a request, of which s.body and p have arrived. It returns the
// capacity that s.body is to have, or -1 if the call has ended.
func (c *conn) makeRoom(s *Call, p []byte, totalSize int, hasProgress bool) (room int) {
	n := len(s.body) + len(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed {
		return -1
	}
	window := s.recvWindow - s.neededWindow
	if window < 0 {
		c.resetLocked(s.id, codeFlowControl)
		return -1
	}
	// Grant enough flow-control window for the rest of the message, plus one byte. A unary call allows only one
	// message, and the extra byte lets us detect a client that tries to send a second.
	if need := totalSize + 1 - n; need > s.recvWindow {
		s.neededWindow += need - s.recvWindow
		s.recvWindow = need
	}
	s.isHeadHalfUsed = window <= c.server.firstWindow/2
	if !s.hasUploadSlot {
		s.uploadBytes = int32(totalSize - messagePrefix)
	}
	// A request counts only after its first frame, so that announcing one takes no memory from others.
	isUnclaimed := c.server.cfg.Memory != nil && totalSize > minMaxFrame && s.requestClaim == nil
	if isUnclaimed && (n >= minMaxFrame || s.isHeadHalfUsed) {
		isUnclaimed = false
		if !s.claimRequestLocked(p, totalSize) {
			s.refusal = statusOf(c.server.cfg.ErrNoMemory)
			s.body = nil
			if c.calls[s.id] == s {
				s.refuseLocked()
			}
			return -1
		}
		hasProgress = true
	}
	if !s.awaitsMemory && (hasProgress || n > cap(s.body)) {
		s.progressAt = c.server.ticks.Load()
	}
	if !isUnclaimed && !s.awaitsMemory {
		c.uploads.askLocked(c, s)
	}
	if n <= cap(s.body) {
		return cap(s.body)
	}
	// Allocate no more than the stream's flow-control window allows the client to send.
	room = min(totalSize, n+s.recvWindow-s.neededWindow)
	if isUnclaimed {
		room = min(room, minMaxFrame)
	}
	if s.requestClaim == nil {
		room = min(room, maxAllocRatio*n)
	}
	room = max(room, n)
	limit := maxIncompleteBytes
	if totalSize <= minMaxFrame {
		limit += shortReserve
	}
	heldBytes := room
	if s.awaitsMemory {
		// Config.Memory counts all of the first window. A wide one must not let fewer uploads wait on a connection.
		heldBytes = min(room, headWindow)
		// Leave room for the uploads whose turn comes first.
		limit -= max(maxUploadBytes-c.uploads.bytes, 0)
	}
	grown := heldBytes - int(s.heldBytes)
	if c.incompleteBytes+grown > limit {
		c.resetLocked(s.id, codeEnhanceYourCalm)
		return -1
	}
	c.incompleteBytes += grown
	s.heldBytes = int32(heldBytes)
	return room
}

// uploads limits how many large requests a connection receives at once, to bound their memory. A request is large if it
// exceeds Server.firstWindow.
type uploads struct {
	// active counts the large requests that are allowed to upload now. bytes is the sum of their declared lengths.
	active, bytes int
	// waiting is the queue of the calls that wait for an upload slot.
	waiting list.List
}

// hasRoom reports whether call s can start uploading without exceeding the limits.
func (u *uploads) hasRoom(s *Call) bool {
	return u.active == 0 || (u.active < maxUploads && u.bytes+int(s.uploadBytes) <= maxUploadBytes)
}

// askLocked gives call s the flow-control window that it needs, or queues it for a slot. REQUIRES: s has its memory.
func (u *uploads) askLocked(c *conn, s *Call) {
	switch {
	case s.neededWindow == 0:
	case s.hasUploadSlot, u.waiting.Len() == 0 && u.hasRoom(s):
		u.grantLocked(c, s)
	case s.uploadElem == nil && s.isHeadHalfUsed:
		s.uploadElem = u.waiting.PushBack(s)
	}
}

// grantLocked marks call s as an active upload, and grants the client enough flow-control window to send the rest of
// the request.
func (u *uploads) grantLocked(c *conn, s *Call) {
	if !s.hasUploadSlot {
		s.hasUploadSlot = true
		s.progressAt = c.server.ticks.Load()
		u.active++
		u.bytes += int(s.uploadBytes)
	}
	c.grantLocked(s.id, s.neededWindow)
	s.neededWindow = 0
}

// leaveLocked removes s from u.waiting.
func (u *uploads) leaveLocked(s *Call) {
	if s.uploadElem != nil {
		u.waiting.Remove(s.uploadElem)
		s.uploadElem = nil
	}
}

// releaseSlotLocked removes call s from the active uploads, and starts as many waiting uploads as the limits allow.
//
// NB: more data may arrive for s, because the server cannot take back the window that it has granted.
func (u *uploads) releaseSlotLocked(c *conn, s *Call) {
	if s.hasUploadSlot {
		s.hasUploadSlot = false
		u.active--
		u.bytes -= int(s.uploadBytes)
	}
	for u.waiting.Len() > 0 {
		next := u.waiting.Front().Value.(*Call)
		if !u.hasRoom(next) {
			return
		}
		u.leaveLocked(next)
		u.grantLocked(c, next)
	}
}
