package kvsvc

import (
	"context"

	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
)

// A QuotaMonitor applies this member's quotas to the writes that come through other members, whose quotas may be larger.
type QuotaMonitor struct {
	writer *writer
	quotas []*quotaUse
	ticker clock.Ticker
}

// NewQuotaMonitor returns a monitor that counts growth from now on. The caller must call Run.
func NewQuotaMonitor(kv *Server) *QuotaMonitor {
	return &QuotaMonitor{writer: kv.writer, quotas: kv.writer.quotaUses(), ticker: kv.Clock.NewTicker(kv.cfg.ElectionTimeout)}
}

// Run checks the quotas periodically, until ctx ends.
func (m *QuotaMonitor) Run(ctx context.Context) {
	defer m.ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.ticker.C():
		}
		for _, q := range m.quotas {
			m.writer.checkGrowth(ctx, q)
		}
	}
}

// A quotaUse is one quota of this member, and the bytes that count against it.
type quotaUse struct {
	alarm      alarm.Alarm
	quotaBytes int64
	usedBytes  func() int64
	// lastBytes is the result of usedBytes at the last complete check.
	lastBytes int64
}

// quotaUses returns the quotas of the store and its groups.
func (w *writer) quotaUses() (all []*quotaUse) {
	add := func(group string, quotaBytes int64, usedBytes func() int64) {
		all = append(all, &quotaUse{alarm.Alarm{Kind: alarm.NoSpace, Member: w.MemberID, Group: group}, quotaBytes, usedBytes, usedBytes()})
	}
	if w.cfg.QuotaBytes > 0 {
		add("", w.cfg.QuotaBytes, w.store.Bytes)
	}
	for g, quota := range w.groupQuotas {
		add(g.Name, quota, func() int64 { return w.store.GroupBytes(g.ID) })
	}
	return all
}

// checkGrowth raises the alarm of a quota that is exceeded, if the data has grown since the last check. As in etcd, a
// store that only stays above its quota raises none, so the alarm can be disarmed. Nor does a migration, whose end
// checks the quotas.
func (w *writer) checkGrowth(ctx context.Context, q *quotaUse) {
	used := q.usedBytes()
	if used > q.lastBytes && used >= q.quotaBytes && !w.Alarms.Current.Load().Covers(q.alarm) && !migrationsvc.IsMigrating(w.store) {
		var isSettled bool
		if used, isSettled = w.settledBytes(ctx, q); !isSettled {
			return
		}
		if used >= q.quotaBytes && !w.Alarms.Raise(ctx, q.alarm) {
			return
		}
	}
	q.lastBytes = used
}

// settledBytes returns the bytes that count against q once this member has caught up, and has deleted all compacted
// versions. Until then it can hold many times as much as the other members ever did.
func (w *writer) settledBytes(ctx context.Context, q *quotaUse) (used int64, isSettled bool) {
	if _, err := w.store.ReadIndex(ctx); err != nil {
		return 0, false
	}
	compacted := w.store.Compacted()
	if err := w.store.CompactWait(ctx, compacted); err != nil {
		return 0, false
	}
	used = q.usedBytes()
	return used, w.store.Compacted() == compacted
}
