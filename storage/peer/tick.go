package peer

// Tick does the periodic work: it sends pulses and the lazy messages. It also calls send, which must not block. The
// control messages that send queues for one member share one frame with the pulse.
func (t *Transport) Tick(send func()) {
	held := map[uint64]*outbox{}
	for id := range *t.peers.Load() {
		if out := t.holdControl(id); out != nil {
			held[id] = out
		}
	}
	send()
	if t.numTicks.Add(1)%int64(max(t.cfg.TicksPerPulse, 1)) == 0 {
		t.router.tick()
	}
	for s := range t.outbounds {
		s.out.flush()
	}
	for id, out := range held {
		t.releaseControl(id, out)
	}
}

// runTicker calls Tick until the Transport is closed.
func (t *Transport) runTicker() {
	ticker := t.clock.NewTicker(t.cfg.PulseInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C():
			t.Tick(func() {})
		case <-t.ctx.Done():
			return
		}
	}
}

// Flush sends the lazy messages of [Transport.Send].
func (t *Transport) Flush() {
	for _, p := range *t.peers.Load() {
		if s := p.session.Load(); s != nil {
			s.out.flush()
		}
	}
}

// holdControl collects the control messages to a member until releaseControl. It returns nil if there is no control
// connection.
func (t *Transport) holdControl(to uint64) *outbox {
	out := t.router.controlOutbox(to)
	if out != nil {
		out.hold()
	}
	return out
}

// releaseControl sends the collected messages. A pulse travels with them, and so seldom needs a frame of its own.
func (t *Transport) releaseControl(to uint64, out *outbox) {
	if out.hasUrgent() {
		t.router.offerPulse(to)
	}
	out.release()
}

// Remind repeats a notice that [Transport.Notify] has sent. The notice travels with the next control message, and may
// overtake other traffic, or be lost.
func (t *Transport) Remind(to uint64, payload []byte) {
	t.send(to, record{kind: recordNotice, payload: payload}, controlLane, true)
}
