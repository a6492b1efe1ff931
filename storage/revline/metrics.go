package revline

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Register registers the line's metrics.
func (l *Line) Register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	gauge := func(name, help string, value func() int64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "pebbledash", Subsystem: "revline", Name: name, Help: help,
		}, func() float64 { return float64(value()) })
	}
	locked := func(value func() int) func() int64 {
		return func() int64 {
			l.mu.Lock()
			defer l.mu.Unlock()
			return int64(value())
		}
	}
	gauge("present_revision", "Greatest revision that this member may return to clients.", l.Present)
	gauge("closed_revision", "Revision up to which everything is applied here.", l.Closed)
	gauge("outstanding_revisions", "Revisions that this member has handed out and that are not applied yet.",
		locked(func() int {
			if l.epoch == 0 {
				return 0
			}
			n := len(l.multiOutstanding)
			for i := range l.groups {
				n += len(l.groups[i].outstanding)
			}
			return n
		}))
	gauge("waiters", "Requests that wait until a revision or an index is applied.", locked(func() int { return len(l.waiters.list) }))
	gauge("held_bytes", "Bytes of events that wait for the closed revision.", locked(func() int { return l.merge.queuedBytes }))
	gauge("held_limit_bytes", "Limit of held_bytes. The largest revision does not count against it.",
		locked(func() int { return l.merge.maxBytes }))
	auto.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "pebbledash", Subsystem: "revline", Name: "forgotten_total",
		Help: "Times that held events were dropped because held_bytes exceeded its limit. Watches then read them from the store.",
	}, func() float64 { return float64(l.forgotten.Load()) })
}
