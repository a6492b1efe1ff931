package transport

import (
	"container/list"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file limits the memory of unread answers. A client may start thousands of calls at once, and the size of an
// answer is unknown until its handler has run. So the limit is checked when the answer is ready.
//
// If the answer to a read-only call does not fit, the answer is dropped. The call runs again once room is reserved for
// the answer.

// A budget limits the memory held by a connection's unary answers that the client has not read yet. A connection has
// one budget for each kind of answer: keptAnswers, fittingReads and wideReads. conn.mu guards the budgets.
//
// Invariant: on an open connection, budget.waiting is empty unless the budget is full.
type budget struct {
	// bytes is the memory charged for queued answers. It includes room reserved for the answers of calls that are
	// running a second time, after their first answer did not fit.
	bytes   int
	waiting list.List // of *Call
}

func (b *budget) full() bool { return b.bytes >= maxUnreadBytes }

// These constants are the kinds of answers, and serve as indexes into conn.budgets. Each kind has its own memory
// [budget].
//
// Several clients may share a connection through a proxy. If one of them does not read its large lists, these lists
// fill only the budget for wideReads. The other clients' writes and small reads go on.
const (
	// keptAnswers are short answers, and the answers of calls that are unsafe to repeat. If their memory [budget] is
	// full, the server still queues them, but makes new calls wait.
	keptAnswers = iota
	// fittingReads are answers that fit into their stream's send window, and belong to read-only calls. Such an answer
	// never waits for the client to read that particular stream.
	fittingReads
	// wideReads are answers that exceed their stream's send window, and belong to read-only calls. Such an answer
	// stays queued until the client reads from its stream.
	wideReads
	answerKinds
)

// errUnread is sent instead of a large answer if the connection's unread answers use too much memory (see
// maxOverdrawn).
//
// NB: the gRPC code must not suggest that the call was refused. Clients would otherwise retry a write that has already
// taken effect.
var errUnread = status.Error(codes.Unknown,
	"transport: the request was executed, but its response was dropped because the client has too many unread responses on this connection")

// budgetLocked returns the connection's memory [budget] that an answer of the given size counts against. It also
// reports whether the call must wait for room in that budget.
func (s *Call) budgetLocked(size int, repeatable bool) (b *budget, wait bool) {
	switch {
	case s.budget != nil:
		// The call is running again, because its first answer did not fit in the budget. Room for the new answer is
		// already reserved.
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

// chargeOf returns the number of bytes to charge to a memory [budget] for an answer of the given size. The charge stays
// the same until the whole answer is sent, because one unsent byte may keep the whole buffer in memory.
func chargeOf(size int) int32 { return int32(min(size+callBytes, maxCharge)) }

// chargeLocked counts the call's answer against budget b. If the call has already reserved room in b, the new charge
// replaces the reservation. The caller computes the charge with chargeOf.
func (s *Call) chargeLocked(b *budget, charge int32) {
	b.bytes += int(charge - s.charge)
	s.budget, s.charge = b, charge
}

// dischargeLocked removes a finished call from the [budget] that limits the memory of unread answers. It then resumes
// waiting calls if there is room.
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

// postponeLocked makes a call wait until budget b has room for its answer. If the connection has no memory left to hold
// the request meanwhile, postponeLocked resets the call and returns false.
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
