package peer

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Large messages can fill the buffers of a connection for longer than an election timeout. So each connection has a
// companion, the control connection, for small messages that must not wait. The control connection ends with the main
// one. Otherwise a leader whose entries do not arrive could stay in office.

const (
	// maxControlBytes limits the size of a control connection's send queue.
	maxControlBytes = 1 << 20
	// congestedBytes is the size of the unanswered calls from which a main connection may have a backlog.
	congestedBytes = 64 << 10
	// maxBypassBytes limits the unanswered calls of one flow on a control connection.
	maxBypassBytes = 32 << 10
	// numFlows is the number of flows that are told apart (see AsyncCall.Flow).
	numFlows = 16
)

// keepControl keeps a control connection open beside s, until s ends.
func (p *peer) keepControl(s *outbound) {
	ctx := s.stream.Context()
	for pause := p.t.cfg.RedialMin; ; pause = min(2*pause, p.t.cfg.RedialMax) {
		if p.t.inbound(p.id) != nil {
			err := p.runControl(ctx, s)
			p.log.Debug("a control connection to a member has ended", slog.Any("error", err))
		}
		if clock.Sleep(ctx, p.t.clock, pause) != nil {
			return
		}
	}
}

// runControl opens a control connection, and sends on it until it breaks.
func (p *peer) runControl(ctx context.Context, s *outbound) error {
	l, st, err := p.dialExtra(ctx, controlMethod)
	if err != nil {
		return err
	}
	defer l.close()
	control := p.newSession(s.url, l, st, maxControlBytes)
	var helpers sync.WaitGroup
	helpers.Go(func() { control.write(nil) })
	helpers.Go(func() { l.watch(st.Context(), &p.t.cfg, func(time.Duration) {}) })
	s.control.Store(control)
	p.t.router.controlOpened(p.id)

	err = p.readReplies(control)

	s.control.Store(nil)
	l.cut()
	if lost, _ := control.out.close(); lost > 0 {
		p.drop(dropUnconnected, lost)
	}
	p.t.notifyCallsDone(control.calls.close(err))
	helpers.Wait()
	return err
}

// serveControl implements the gRPC method Control.
func (t *Transport) serveControl(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	main := t.inbound(h.from)
	if main == nil {
		return errClosed
	}
	in := t.newInbound(h, st, raw, controlLane)
	defer in.cut()
	defer context.AfterFunc(main.ctx, in.cut)()
	if old := main.control.Swap(in); old != nil {
		old.cut()
	}
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	return in.serve()
}

// lane selects one of the two connections to a member.
type lane int

const (
	mainLane lane = iota
	controlLane
)

// outboxOf returns the send queue of a lane. Without a control connection, both lanes use the main connection.
func (s *outbound) outboxOf(l lane) *outbox {
	if control := s.control.Load(); l == controlLane && control != nil {
		return control.out
	}
	return s.out
}

// forCall returns the connection for a call. A few calls of each flow bypass a backlog, so that only the flow that has
// caused it waits.
func (s *outbound) forCall(flow uint16, bytes int) *outbound {
	control := s.control.Load()
	if control != nil && s.calls.bytes.Load() >= congestedBytes && control.calls.flowBytes[flow%numFlows].Load()+int64(bytes) <= maxBypassBytes {
		return control
	}
	return s
}

// outbounds yields all main and control connections.
func (t *Transport) outbounds(yield func(*outbound) bool) {
	for _, p := range *t.peers.Load() {
		for s := p.session.Load(); s != nil; s = s.control.Load() {
			if !yield(s) {
				return
			}
		}
	}
}
