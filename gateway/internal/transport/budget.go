package transport

import (
	"container/list"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file limits the memory used by answers that the client has not read yet. An answer's size is known only after
// its handler has run. So if there is no room for the answer to a read-only call, the server discards the answer, waits
// for room, and runs the handler again.

// A budget limits the memory used by unary answers that the client has not read yet. Each connection has several
// budgets, for different kinds of answers. conn.mu guards all budgets.
//
// Invariant: while the connection is open, calls wait only if the budget is full.
type budget struct {
	// bytes is how much of the budget is in use. It counts queued answers, and room reserved for upcoming answers.
	bytes   int
	waiting list.List // of *Call
}

func (b *budget) full() bool { return b.bytes >= maxUnreadBytes }

// These are the kinds of answers. Each kind has a separate memory [budget]. So writes and small reads can continue even
// if a client stops reading its large list responses. This matters when several clients share one connection through a
// proxy.
const (
	// smallOrWriteAnswers covers small answers and the answers to writes. When their budget is full, new calls must
	// wait.
	smallOrWriteAnswers = iota
	// readsWithinWindow covers large read results that fit into the stream's flow-control window.
	readsWithinWindow
	// readsOverWindow covers large read results that exceed the stream's flow-control window. The server cannot finish
	// sending such a result until the client starts to read it.
	readsOverWindow
	answerKinds
)

// errUnread is sent instead of a large answer when the client has left too many answers unread (see
// hardMaxUnreadBytes).
//
// NB: the request may be a write that has taken effect. So the status code must not be one that makes clients retry.
var errUnread = status.Error(codes.Unknown,
	"transport: the request was executed, but its response was dropped because the client has too many unread responses on this connection")

// budgetLocked returns the budget for an answer, and reports whether the call must wait for room in it.
func (s *Call) budgetLocked(size int, repeatable bool) (b *budget, wait bool) {
	switch {
	case s.budget != nil:
		// The call has already waited once, and room for its answer was reserved when it resumed.
		return s.budget, false
	case !repeatable || s.headerSent:
		return &s.conn.budgets[smallOrWriteAnswers], false
	case int64(size) <= s.sendWindow:
		b = &s.conn.budgets[readsWithinWindow]
	default:
		b = &s.conn.budgets[readsOverWindow]
	}
	return b, b.full()
}

// chargeOf returns how much of the memory budget an answer of the given size takes up.
func chargeOf(size int) int32 { return int32(min(size+callBytes, maxCharge)) }

// chargeLocked sets the number of bytes that the call's answer takes up in budget b.
func (s *Call) chargeLocked(b *budget, charge int32) {
	b.bytes += int(charge - s.charge)
	s.budget, s.charge = b, charge
}

// releaseBudgetLocked removes a finished call from its budget, and resumes waiting calls if there is room.
func (c *conn) releaseBudgetLocked(s *Call) {
	b := s.budget
	if s.budgetElem != nil {
		b.waiting.Remove(s.budgetElem)
	} else {
		b.bytes -= int(s.charge)
	}
	s.budget, s.charge, s.budgetElem = nil, 0, nil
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
	s.budget, s.budgetElem = b, b.waiting.PushBack(s)
	return true
}

// resumeLocked starts the calls that are waiting for budget b, until b is full.
func (c *conn) resumeLocked(b *budget) {
	var ready []*Call
	for b.waiting.Len() > 0 && !b.full() && c.err == nil {
		s := b.waiting.Remove(b.waiting.Front()).(*Call)
		s.budgetElem = nil
		if s.answerDropped {
			b.bytes += int(s.charge)
		} else {
			s.budget = nil
		}
		c.markRunningLocked(s)
		ready = append(ready, s)
	}
	if len(ready) > 0 {
		go c.start(ready)
	}
}
