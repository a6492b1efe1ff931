package transport

import (
	"container/list"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A budget limits the memory of a connection's unary answers that the client has not read yet, and that are too short to
// have a claim on Config.Memory. While it is full, new calls wait. conn.mu guards it.
//
// Invariant: while the connection is open, calls wait only if the budget is full.
type budget struct {
	// bytes is how much of the budget is in use. It counts the queued answers.
	bytes   int
	waiting list.List // of *Call
}

func (b *budget) full() bool { return b.bytes >= maxUnreadBytes }

// errUnread is sent instead of a large answer when the client has left too many answers unread (see
// hardMaxUnreadBytes).
//
// NB: the request may be a write that has taken effect. So the status code must not be one that makes clients retry.
var errUnread = status.Error(codes.Unknown,
	"transport: the request was executed, but its response was dropped because the client has too many unread responses on this connection")

// chargeOf returns how much of the memory budget an answer of the given size takes up.
func chargeOf(size int) int32 { return int32(min(size+callBytes, maxCharge)) }

// chargeLocked sets the number of bytes that the call's answer takes up in budget b.
func (s *Call) chargeLocked(b *budget, charge int32) {
	b.bytes += int(charge - s.charge)
	s.budget = b
	s.charge = charge
}

// releaseBudgetLocked removes a finished call from its budget, and resumes waiting calls if there is room.
func (c *conn) releaseBudgetLocked(s *Call) {
	b := s.budget
	if s.budgetElem != nil {
		b.waiting.Remove(s.budgetElem)
	} else {
		b.bytes -= int(s.charge)
	}
	s.budget = nil
	s.charge = 0
	s.budgetElem = nil
	c.resumeLocked(b)
}

// postponeLocked puts a call on b's waiting list. If the connection lacks the memory to keep the call's request
// meanwhile, postponeLocked resets the call instead, and returns false.
func (c *conn) postponeLocked(s *Call, b *budget) bool {
	c.releaseRequestLocked(s)
	s.copyBody()
	// The request stays in memory while the call waits, so count it toward the connection's limit on buffered requests.
	s.heldBytes = int32(len(s.body) + callBytes)
	if c.incompleteBytes += int(s.heldBytes); c.incompleteBytes > maxIncompleteBytes {
		c.removeLocked(s)
		c.sendResetLocked(s.id, codeEnhanceYourCalm)
		return false
	}
	s.budget = b
	s.budgetElem = b.waiting.PushBack(s)
	return true
}

// resumeLocked starts the calls that are waiting for budget b, until b is full.
func (c *conn) resumeLocked(b *budget) {
	var ready []*Call
	for b.waiting.Len() > 0 && !b.full() && c.err == nil {
		s := b.waiting.Remove(b.waiting.Front()).(*Call)
		s.budgetElem = nil
		s.budget = nil
		c.markRunningLocked(s)
		ready = append(ready, s)
	}
	if len(ready) > 0 {
		go c.start(ready)
	}
}
