package transport

import (
	"container/list"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file limits the memory of unread answers. If the answer to a read does not fit, the server drops it, waits for
// room, and runs the call again. It cannot wait beforehand, because the answer's size is not known yet.

// A budget limits the memory of a connection's unread unary answers of one kind. conn.mu guards it.
//
// Invariant: on an open connection, budget.waiting is empty unless the budget is full.
type budget struct {
	// bytes is the memory charged for queued answers, or reserved for calls that are running again.
	bytes   int
	waiting list.List // of *Call
}

func (b *budget) full() bool { return b.bytes >= maxUnreadBytes }

// Each kind of answer has its own [budget], because clients may share a connection through a proxy. One client's unread
// lists must not hold up the others' writes and small reads.
const (
	// keptAnswers are short, or belong to calls that are unsafe to repeat. If their budget is full, they are still
	// queued, but new calls wait.
	keptAnswers = iota
	// fittingReads belong to read-only calls, and fit into their stream's send window.
	fittingReads
	// wideReads are like fittingReads, but exceed the window. They stay queued until the client reads the stream.
	wideReads
	answerKinds
)

// errUnread replaces a large answer if the unread answers exceed maxOverdrawn.
//
// NB: its code must not suggest that the call was refused, or clients would retry a write that has taken effect.
var errUnread = status.Error(codes.Unknown,
	"transport: the request was executed, but its response was dropped because the client has too many unread responses on this connection")

// budgetLocked returns the budget for an answer, and reports whether the call must wait for room in it.
func (s *Call) budgetLocked(size int, repeatable bool) (b *budget, wait bool) {
	switch {
	case s.budget != nil:
		// The call is running again, and room for its answer is reserved.
		return s.budget, false
	case !repeatable || s.headerSent:
		return &s.conn.budgets[keptAnswers], false
	case int64(size) <= s.sendWindow:
		b = &s.conn.budgets[fittingReads]
	default:
		b = &s.conn.budgets[wideReads]
	}
	return b, b.full()
}

// chargeOf returns how many bytes an answer counts against its budget. A partly sent answer counts in full, because it
// may still pin its whole buffer.
func chargeOf(size int) int32 { return int32(min(size+callBytes, maxCharge)) }

// chargeLocked counts the call's answer against b, replacing any reservation.
func (s *Call) chargeLocked(b *budget, charge int32) {
	b.bytes += int(charge - s.charge)
	s.budget, s.charge = b, charge
}

// dischargeLocked removes a finished call from its budget, and resumes waiting calls if there is room.
func (c *conn) dischargeLocked(s *Call) {
	b := s.budget
	if s.budgetElem != nil {
		b.waiting.Remove(s.budgetElem)
	} else {
		b.bytes -= int(s.charge)
	}
	s.budget, s.charge, s.budgetElem = nil, 0, nil
	c.resumeLocked(b)
}

// postponeLocked makes a call wait for room in b. If there is no memory to hold its request, it resets the call and
// returns false.
func (c *conn) postponeLocked(s *Call, b *budget) bool {
	c.releaseLocked(s)
	s.copyBody()
	// The request stays in memory while the call is postponed. So count it against maxIncompleteBytes, like a partly
	// received message.
	s.heldBytes = int32(len(s.body) + callBytes)
	if c.unfinished += int(s.heldBytes); c.unfinished > maxIncompleteBytes {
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
		c.runLocked(s)
		ready = append(ready, s)
	}
	if len(ready) > 0 {
		go c.start(ready)
	}
}
