package member

import "github.com/prometheus/client_golang/prometheus"

// historyMetrics collects the metrics of the history store.
type historyMetrics struct {
	versions, bytes, lost, slots, disk, limit *prometheus.Desc
}

func newHistoryMetrics() historyMetrics {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "archive", name), help, nil, nil)
	}
	return historyMetrics{
		versions: desc("versions_total", "Versions that were added to the history."),
		bytes:    desc("bytes_total", "Bytes of the keys and values of these versions, before they are packed."),
		lost:     desc("failures_total", "How often versions that a compaction has freed could not be kept."),
		slots:    desc("forgotten_slots_total", "Times of ten minutes of which the history was forgotten, for good or for one resource."),
		disk:     desc("disk_bytes", "Size of the history on disk."),
		limit:    desc("disk_limit_bytes", "Limit of disk_bytes."),
	}
}

func (d historyMetrics) describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{d.versions, d.bytes, d.lost, d.slots, d.disk, d.limit} {
		ch <- desc
	}
}

func (d historyMetrics) collect(ch chan<- prometheus.Metric, m *Member) {
	a := m.history.store
	if a == nil {
		return
	}
	send := func(desc *prometheus.Desc, kind prometheus.ValueType, v int64) {
		ch <- prometheus.MustNewConstMetric(desc, kind, float64(v)) //nolint:promlinter // The linter cannot analyze this; gateway/conformance/metrics lints the served metrics.
	}
	send(d.versions, prometheus.CounterValue, a.Versions.Load())
	send(d.bytes, prometheus.CounterValue, a.Bytes.Load())
	send(d.lost, prometheus.CounterValue, a.Lost.Load())
	send(d.slots, prometheus.CounterValue, a.Slots.Load())
	if n, err := a.DiskUsage(); err == nil {
		send(d.disk, prometheus.GaugeValue, int64(n))
	}
	send(d.limit, prometheus.GaugeValue, a.MaxBytes())
}
