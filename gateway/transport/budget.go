package transport

import (
	"container/list"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The length of an answer is not known before its handler has run, and a client may start thousands of
// calls at once. So the bound on unread answers is enforced when an answer is ready. If the answer to a
// read does not fit, it is dropped, and the read runs a second time once room has been reserved for it.

// A budget limits the memory of a connection's unread unary answers. Each kind of answer has its own budget.
// conn.mu guards it.
//
// Invariant: while the connection is open, calls wait in budget.waiting only if the budget is full.
type budget struct {
	// bytes is the total charge of the calls that have an answer queued or are running for the second time.
	bytes   int
	waiting list.List // of *Call
}

func (b *budget) full() bool { return b.bytes >= maxUntaken }

// These are the kinds of answers. Each has its own budget, so that a slow reader behind a proxy delays as few
// other calls as possible.
const (
	// keptAnswers are answers that are short, or that come from calls that cannot be repeated. Such an answer is never
	// dropped in order to run its call again later. New calls wait while this budget is full.
	keptAnswers = iota
	// fittingReads are read answers that fit into their stream's send window. They wait only for the connection's
	// window.
	fittingReads
	// wideReads are read answers that exceed their stream's send window. They wait until the client reads that stream.
	wideReads
	answerKinds
)

// errUnread is sent instead of a dropped answer. Its code must not suggest that the call was refused, or
// clients would repeat a write that has taken effect.
var errUnread = status.Error(codes.Unknown,
	"transport: the call was carried out, but its answer was dropped: the connection has too many unread answers")

// budgetLocked returns the budget for an answer of size bytes, and reports whether the call has to wait for room in
// that budget.
func (s *Call) budgetLocked(size int, repeatable bool) (b *budget, wait bool) {
	switch {
	case s.budget != nil: // This is the call's second run, for which room was reserved.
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

// chargeOf returns how much an answer of size bytes counts against its budget. The whole charge remains until
// the last byte is sent, because one unsent byte may pin the whole buffer.
func chargeOf(size int) int32 { return int32(min(size+callBytes, maxCharge)) }

// chargeLocked charges an answer to b. The charge replaces the call's reservation, if it has one.
func (s *Call) chargeLocked(b *budget, charge int32) {
	b.bytes += int(charge - s.charge)
	s.budget, s.charge = b, charge
}

// dischargeLocked removes a finished call from its budget.
func (c *conn) dischargeLocked(s *Call) {
	b := s.budget
	if s.postponed != nil {
		b.waiting.Remove(s.postponed)
	} else {
		b.bytes -= int(s.charge)
	}
	s.budget, s.charge, s.postponed = nil, 0, nil
	c.resumeLocked(b)
}

// postponeLocked makes a call wait for room in b. Meanwhile its request counts as an incomplete message. If the
// incomplete messages then exceed maxUnfinished, postponeLocked resets the call and returns false.
func (c *conn) postponeLocked(s *Call, b *budget) bool {
	c.releaseLocked(s)
	s.keep()
	s.held = int32(len(s.body) + callBytes)
	if c.unfinished += int(s.held); c.unfinished > maxUnfinished {
		c.removeLocked(s)
		c.sendResetLocked(s.id, codeCalm)
		return false
	}
	s.budget, s.postponed = b, b.waiting.PushBack(s)
	return true
}

// resumeLocked starts the waiting calls that b has room for.
func (c *conn) resumeLocked(b *budget) {
	var ready []*Call
	for b.waiting.Len() > 0 && !b.full() && c.err == nil {
		s := b.waiting.Remove(b.waiting.Front()).(*Call)
		s.postponed = nil
		if s.repeated {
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
