package revline

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Register registers the metrics of the [Line].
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
	gauge("present_revision", "Greatest revision that this member may return to clients.", l.Current)
	gauge("closed_revision", "Revision up to which this member has applied all changes of all raft groups.", l.Closed)
	gauge("outstanding_revisions", "Number of revisions that this member has assigned but not yet applied.",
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
	gauge("waiters", "Requests that wait until a revision or an index is applied.", locked(func() int { return len(l.waiters) - l.abandoned }))
	gauge("held_bytes", "Bytes of events that are held back from watchers until every group has applied all changes up "+
		"to their revision.", locked(func() int { return l.merge.queuedBytes }))
	gauge("held_limit_bytes", "Maximum bytes of events that can be held back from watchers (the limit for held_bytes). "+
		"The revision with the most bytes is not counted.",
		locked(func() int { return l.merge.maxBytes }))
	auto.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "pebbledash", Subsystem: "revline", Name: "forgotten_total",
		Help: "Times that buffered events were dropped because held_bytes exceeded its limit. Watches then read those " +
			"events from the store.",
	}, func() float64 { return float64(l.overflows.Load()) })
}
