package peer

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"
)

// Large messages can fill the buffers of a connection for longer than an election timeout. So each connection has a
// companion, the control connection, for small messages that must not wait. The control connection ends with the main
// one. Otherwise a leader whose entries do not arrive could stay in office.

// maxControlBytes limits the size of a control connection's send queue.
const maxControlBytes = 1 << 20

// keepControl keeps a control connection open beside s, until s ends.
func (p *peer) keepControl(s *outbound) {
	ctx := s.stream.Context()
	for pause := p.t.cfg.RedialMin; ; pause = min(2*pause, p.t.cfg.RedialMax) {
		if in := p.t.inbound(p.id); in != nil && in.version >= controlVersion {
			err := p.runControl(ctx, s)
			p.log.Debug("a control connection to a member has ended", slog.Any("error", err))
		}
		timer := p.t.clock.NewTimer(pause)
		select {
		case <-timer.C():
		case <-ctx.Done():
			timer.Stop()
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
	control := s.session
	control.stream, control.cut = st, l.cut
	control.out = newOutbox(maxQueuedMessages, maxControlBytes, lazyDelay, p.t.clock)
	var helpers sync.WaitGroup
	helpers.Go(func() { control.write(nil) })
	helpers.Go(func() { l.watch(st.Context(), &p.t.cfg, func(time.Duration) {}) })
	s.control.Store(control.out)
	p.t.router.controlOpened(p.id)

	err = control.read(unexpectedRecordError, func() {})

	s.control.Store(nil)
	l.cut()
	if lost, _ := control.out.close(); lost > 0 {
		p.drop(dropUnconnected, lost)
	}
	helpers.Wait()
	return err
}

// serveControl implements the gRPC method Control.
func (t *Transport) serveControl(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	in := t.inbound(h.from)
	if in == nil {
		return errClosed
	}
	defer context.AfterFunc(in.ctx, func() { _ = raw.Close() })()
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	control := session{stream: st, received: in.received}
	return control.read(func(r *record) error {
		if err := in.ctx.Err(); err != nil {
			return err
		}
		switch r.kind {
		case recordRaft:
			t.cfg.Handler.Raft(h.from, uint16(r.id), r.payload)
			return nil
		case recordPulse:
			return t.router.receivePulse(h.from, r.payload)
		case recordRelayed:
			return t.receiveRelayed(h.from, r, controlLane)
		}
		return unexpectedRecordError(r)
	}, func() {})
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
		return control
	}
	return s.out
}
