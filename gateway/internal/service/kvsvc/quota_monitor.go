package kvsvc

import (
	"context"

	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A QuotaMonitor applies this member's quota for the store to the writes that come through other members, whose quotas
// may be larger.
type QuotaMonitor struct {
	writer *writer
	ticker clock.Ticker
	// lastBytes is the size of the store at the last complete check.
	lastBytes int64
}

// NewQuotaMonitor returns a monitor that counts growth from now on. The caller must call Run.
func NewQuotaMonitor(kv *Server) *QuotaMonitor {
	return &QuotaMonitor{writer: kv.writer, lastBytes: kv.store.Bytes(), ticker: kv.Clock.NewTicker(kv.cfg.ElectionTimeout)}
}

// Run checks the quota periodically, until ctx ends.
func (m *QuotaMonitor) Run(ctx context.Context) {
	defer m.ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.ticker.C():
		}
		m.checkGrowth(ctx)
	}
}

// checkGrowth raises the alarm if the quota is exceeded, and the data has grown since the last check. As in etcd, a
// store that only stays above its quota raises none, so the alarm can be disarmed. Nor does a migration, whose end
// checks the quotas.
func (m *QuotaMonitor) checkGrowth(ctx context.Context) {
	w := m.writer
	quota := w.cfg.QuotaBytes
	used := w.store.Bytes()
	if quota > 0 && used > m.lastBytes && used >= quota && !w.Alarms.QuotaReached() && !migrationsvc.IsMigrating(w.store) {
		var isSettled bool
		if used, isSettled = w.settledBytes(ctx); !isSettled {
			return
		}
		if used >= quota && !w.raiseNoSpace(ctx) {
			return
		}
	}
	m.lastBytes = used
}

// settledBytes returns the size of the store once this member has caught up, and has deleted all compacted versions.
// Until then it can hold many times as much as the other members ever did.
func (w *writer) settledBytes(ctx context.Context) (used int64, isSettled bool) {
	if _, err := w.store.ReadIndex(ctx); err != nil {
		return 0, false
	}
	compacted := w.store.Compacted()
	if err := w.store.CompactWait(ctx, compacted); err != nil {
		return 0, false
	}
	used = w.store.Bytes()
	return used, w.store.Compacted() == compacted
}
