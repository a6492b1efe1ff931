package member

import "context"

// tick gives all groups their ticks together. So their heartbeats to a member share one frame, and so do its answers.
func (m *Member) tick(ctx context.Context) {
	m.state.OnFlush(m.debts.onFlush)
	ticker := m.cfg.Clock.NewTicker(m.cfg.TickInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		if m.network.Peers() != nil {
			m.network.Peers().Tick(m.tickGroups)
		} else {
			m.tickGroups()
		}
	}
}

func (m *Member) tickGroups() {
	for _, r := range m.replicas.All {
		r.Tick()
	}
	m.promises.Repeat()
	m.debts.tick()
}
