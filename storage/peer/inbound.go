package peer

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
)

// inbound is a connection on which this member receives a peer's messages and answers its calls.
type inbound struct {
	session
	// ctx is canceled when the connection closes.
	ctx  context.Context
	lane lane
	// control is the newest control connection that belongs to this main connection, or nil.
	control atomic.Pointer[inbound]
	// finished is closed when the connection delivers no more input.
	finished chan struct{}
	// newCalls holds the calls decoded from the current frame. Only the reader goroutine uses it and held.
	newCalls []*Incoming
	// held collects the answers to the current frame's messages. It may be nil.
	held *outbox

	// mu guards the fields below. No other lock is taken while it is held.
	mu sync.Mutex
	// active holds the calls that are being handled.
	active map[uint64]*Incoming
	// bytes is the total size of the active calls' payloads.
	bytes int
	// count is the number of unfinished calls. A call is finished once its answer is sent. The limit is
	// Config.MaxCalls.
	count int
}

// serveTalk implements the gRPC method Talk. The stream carries raft messages, calls and replies.
func (t *Transport) serveTalk(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	from := h.from
	in := t.newInbound(h, st, raw, mainLane)
	defer in.cut()
	defer t.unregisterInbound(in)
	if !t.registerInbound(in) {
		return errClosed
	}
	// Call Admit again, in case the peer was removed since the first call. RemovePeer closes only registered
	// connections, so it may have missed this one. A peer that is refused here learns the reason when it dials again.
	if err := t.admitSender(from); err != nil {
		return err
	}
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	if p := t.peer(from); p != nil {
		p.kick() // The member is up, so dial it soon.
	} else {
		t.addUnknownPeer(in)
	}
	return in.serve()
}

func (t *Transport) newInbound(h hello, st stream, raw net.Conn, l lane) *inbound {
	ctx, cancel := context.WithCancel(st.Context())
	id := formatID(h.from)
	return &inbound{
		session: session{
			t:      t,
			member: h.from,
			stream: st,
			cut: func() {
				// Close the connection before canceling the handlers, so that their "context canceled" errors are never
				// sent as replies.
				_ = raw.Close()
				cancel()
			},
			// A member can have up to 1<<slotBits pending calls. Make room for twice as many replies.
			out:      newOutbox(2<<slotBits, t.cfg.MaxCallBytes),
			sent:     t.metrics.sentBytes.WithLabelValues(id),
			received: t.metrics.receivedBytes.WithLabelValues(id),
		},
		lane:     l,
		ctx:      ctx,
		finished: make(chan struct{}),
		active:   map[uint64]*Incoming{},
	}
}

// serve receives and answers until the connection breaks.
func (s *inbound) serve() error {
	var writer sync.WaitGroup
	writer.Go(func() { s.write(s.repliesTaken) })
	err := s.read(s.beginFrame, s.handleRecord, s.endFrame)
	s.cut()
	s.out.close()
	writer.Wait()
	return err
}

// registerInbound records conn as the current connection from conn.member. It closes the member's previous connection,
// and waits for that connection to end. It returns false if the Transport is closed.
func (t *Transport) registerInbound(conn *inbound) bool {
	t.mu.Lock()
	old := t.accepted[conn.member]
	t.accepted[conn.member] = conn
	t.mu.Unlock()
	if old != nil {
		old.cut()
		<-old.finished
	}
	return t.ctx.Err() == nil
}

func (t *Transport) unregisterInbound(in *inbound) {
	close(in.finished)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.accepted[in.member] == in {
		delete(t.accepted, in.member)
	}
}

// handleRecord dispatches one message from the peer.
func (s *inbound) handleRecord(r *record) error {
	h := s.t.cfg.Handler
	switch r.kind {
	case recordRaft:
		h.Raft(s.member, uint16(r.id), r.payload)
	case recordNotice:
		h.Notice(s.member, r.payload)
	case recordRelayed:
		return s.t.receiveRelayed(s.member, r, s.lane)
	case recordPulse:
		return s.t.router.receivePulse(s.member, r.payload)
	case recordCall, recordRelayedCall:
		return s.begin(r)
	case recordCancel:
		s.cancelCall(r.id)
	default:
		return unexpectedRecordError(r)
	}
	return nil
}

// begin accepts a call from another member. It refuses the call as busy if the connection would exceed Config.MaxCalls
// or Config.MaxCallBytes.
func (s *inbound) begin(r *record) error {
	c := &Incoming{in: s, id: r.id, method: r.method, payload: r.payload, size: len(r.payload), isRelayed: r.kind == recordRelayedCall}
	c.callContext.Context = s.ctx
	s.mu.Lock()
	s.count++
	busy := s.count > s.t.cfg.MaxCalls || (s.bytes > 0 && s.bytes+c.size > s.t.cfg.MaxCallBytes)
	if !busy {
		if s.active[c.id] != nil {
			s.mu.Unlock()
			return fmt.Errorf("%w: duplicate call ID", ErrProtocol)
		}
		s.active[c.id] = c
		s.bytes += c.size
	}
	s.mu.Unlock()
	if busy {
		s.t.metrics.busyCalls.Inc()
		return s.fail(c.id, failure{class: classBusy})
	}
	if s.t.cfg.HandleBatch == nil || c.isRelayed {
		c.Serve()
	} else {
		s.newCalls = append(s.newCalls, c)
	}
	return nil
}

// beginFrame lets the answers to the heartbeats of all groups share a frame, as the heartbeats do.
func (s *inbound) beginFrame() {
	if s.lane == controlLane {
		s.held = s.t.holdControl(s.member)
	}
}

// endFrame passes the calls of a frame to Config.HandleBatch, and sends the answers to its messages.
func (s *inbound) endFrame() {
	if len(s.newCalls) > 0 {
		s.t.cfg.HandleBatch(s.member, s.newCalls)
		clear(s.newCalls)
		s.newCalls = s.newCalls[:0]
	}
	if s.held != nil {
		s.t.releaseControl(s.member, s.held)
		s.held = nil
	}
}

func (s *inbound) cancelCall(id uint64) {
	s.mu.Lock()
	c := s.active[id]
	s.mu.Unlock()
	if c != nil {
		c.markCanceled()
	}
}

// answer adds the given replies to the send queue, and removes their calls from s.active.
func (s *inbound) answer(answers []record) {
	s.mu.Lock()
	for i := range answers {
		s.bytes -= s.active[answers[i].id].size
		delete(s.active, answers[i].id)
	}
	s.mu.Unlock()
	queued, _ := s.out.pushAll(answers)
	for i, r := range answers[queued:] {
		// pushAll stopped at answers[queued], which did not fit. The answers after it may be smaller, so try each.
		if i > 0 && s.out.push(r, false) == nil {
			continue
		}
		if r.kind == recordFailure {
			// This error reply cannot be queued. Close the connection instead, so that the call fails with ErrUnknown.
			s.cut()
			continue
		}
		// The reply could not be queued, so try to send a short error instead.
		_ = s.fail(r.id, failure{class: classUnknown, message: "the reply queue is full"})
	}
}

// fail answers a call with an error.
func (s *inbound) fail(id uint64, f failure) error {
	err := s.out.push(f.record(id), false)
	if err != nil {
		// The error reply cannot be added to the send queue. Close the connection, so that the peer gets ErrUnknown.
		s.cut()
	}
	return err
}

// repliesTaken is called when a batch leaves the send queue. Each answer in the batch ends one call, which then no
// longer counts against Config.MaxCalls.
func (s *inbound) repliesTaken(batch []record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range batch {
		if batch[i].kind != recordCallBack {
			s.count--
		}
	}
}
