package peer

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// pendingCall is the caller's side of a call.
type pendingCall struct {
	// done wakes the caller of a synchronous call once the outcome is set. It has a buffer of one.
	done chan struct{}
	// async is the enclosing AsyncCall, or nil if the call is synchronous.
	async *AsyncCall
	reply []byte
	err   error
	// method is the call's method. It is set before the call is added to the callTable.
	method byte
	// to is the member that is to handle the call, or 0 if this member only passes the call on. It is set with method.
	to uint64
	// flow and bytes are the call's flow and size. They are set with method.
	flow  uint16
	bytes int

	// sent is set once the connection's writer goroutine has taken the call from the send queue. outbox.mu guards it.
	sent bool
	// withdrawn is set if the caller gave up while the call was still queued. outbox.mu guards it.
	withdrawn bool
}

// finish signals that c is done. If c is synchronous, finish wakes the waiting goroutine. If c is asynchronous, finish
// only appends it to the given slice. The caller must pass the returned slice to Transport.notifyCallsDone.
func (c *pendingCall) finish(finished []*AsyncCall) []*AsyncCall {
	if c.async != nil {
		return append(finished, c.async)
	}
	c.done <- struct{}{}
	return finished
}

// callTable tracks the calls that await a reply on one connection. Each call occupies a slot, and slots are reused. A
// call's ID includes how often its slot has been used, so a late reply is never mistaken for the reply to a newer call.
type callTable struct {
	// max is the maximum number of concurrent calls. It must not exceed 1 << slotBits.
	max int
	// bytes and flowBytes hold the size of all calls, and of the calls of each flow.
	bytes     atomic.Int64
	flowBytes [numFlows]atomic.Int64

	// mu guards the fields below. No other lock is taken while it is held.
	mu    sync.Mutex
	slots []callSlot
	// free holds the indexes of the unused slots. The table grows only when none is left.
	free   []uint32
	closed bool
}

const slotBits = 16

type callSlot struct {
	call *pendingCall
	uses uint64
}

func (t *callTable) add(c *pendingCall) (uint64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return 0, errClosed
	}
	var slot uint32
	switch n := len(t.free); {
	case n > 0:
		slot = t.free[n-1]
		t.free = t.free[:n-1]
	case len(t.slots) < t.max:
		slot = uint32(len(t.slots))
		t.slots = append(t.slots, callSlot{})
	default:
		return 0, errFull
	}
	s := &t.slots[slot]
	s.call = c
	t.count(c.flow, c.bytes)
	return s.uses<<slotBits | uint64(slot), nil
}

func (t *callTable) count(flow uint16, bytes int) {
	t.bytes.Add(int64(bytes))
	t.flowBytes[flow%numFlows].Add(int64(bytes))
}

// remove takes the call with the given ID out of the table, or returns nil if the ID is unknown. The caller must finish
// the returned call.
func (t *callTable) remove(id uint64) *pendingCall {
	t.mu.Lock()
	defer t.mu.Unlock()
	slot := uint32(id & (1<<slotBits - 1))
	if int(slot) >= len(t.slots) {
		return nil
	}
	s := &t.slots[slot]
	if s.call == nil || s.uses != id>>slotBits {
		return nil
	}
	c := s.call
	s.call = nil
	t.count(c.flow, -c.bytes)
	s.uses++
	t.free = append(t.free, slot)
	return c
}

// find returns the IDs of the calls to a member for which matchMethod returns true.
func (t *callTable) find(to uint64, matchMethod func(method byte) bool) (ids []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, s := range t.slots {
		if s.call != nil && s.call.to == to && matchMethod(s.call.method) {
			ids = append(ids, s.uses<<slotBits|uint64(i))
		}
	}
	return ids
}

// close fails all pending calls, and returns those that are asynchronous. The caller must pass the result to
// Transport.notifyCallsDone.
//
// REQUIRES: the connection's send queue is closed. Otherwise a call could fail with ErrNotSent and still be sent.
func (t *callTable) close(cause error) (finished []*AsyncCall) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for i := range t.slots {
		c := t.slots[i].call
		if c == nil {
			continue
		}
		t.slots[i].call = nil
		t.slots[i].uses++
		c.err = ErrNotSent
		if c.sent {
			c.err = ErrUnknown
		}
		if cause != nil {
			c.err = fmt.Errorf("%w: %w", c.err, cause)
		}
		finished = c.finish(finished)
	}
	return finished
}

func (t *callTable) len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.slots) - len(t.free)
}

// callPool recycles pendingCalls.
type callPool struct{ pool sync.Pool }

func (p *callPool) get() *pendingCall {
	if c, ok := p.pool.Get().(*pendingCall); ok {
		return c
	}
	return &pendingCall{done: make(chan struct{}, 1)}
}

// put recycles c.
//
// REQUIRES: c is neither in the [callTable] nor in the send queue.
func (p *callPool) put(c *pendingCall) {
	*c = pendingCall{done: c.done}
	p.pool.Put(c)
}
