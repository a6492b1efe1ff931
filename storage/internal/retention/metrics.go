package retention

import "github.com/prometheus/client_golang/prometheus"

// Metrics collects the metrics of the history store.
type Metrics struct {
	versions, bytes, failedSaves, slotTrims, disk, limit, failed *prometheus.Desc
}

// NewMetrics describes the history's metrics.
func NewMetrics() Metrics {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "archive", name), help, nil, nil)
	}
	return Metrics{
		versions:    desc("versions_total", "Versions that were added to the history."),
		bytes:       desc("bytes_total", "Bytes of keys and values added to the history, before compression."),
		failedSaves: desc("failures_total", "Failures to add compacted versions to the history."),
		slotTrims: desc("forgotten_slots_total", "Number of times that old history was deleted. Each deletion removes "+
			"up to ten minutes of history."),
		disk:  desc("disk_bytes", "Size of the history on disk."),
		limit: desc("disk_limit_bytes", "Maximum size of the history on disk."),
		failed: desc("has_failed", "1 if the history could not be opened or its database has failed, otherwise 0. "+
			"After a failure, the history is off until the member restarts."),
	}
}

// Describe sends the descriptions of the metrics.
func (m Metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{m.versions, m.bytes, m.failedSaves, m.slotTrims, m.disk, m.limit, m.failed} {
		ch <- desc
	}
}

// Collect sends the metrics, unless the history is turned off.
func (m Metrics) Collect(ch chan<- prometheus.Metric, kh *History, diskBytes uint64) {
	if kh.cfg.Retention == nil {
		return
	}
	send := func(desc *prometheus.Desc, kind prometheus.ValueType, v int64) {
		ch <- prometheus.MustNewConstMetric(desc, kind, float64(v)) //nolint:promlinter // The linter cannot analyze this; cmd/pebbledash/e2e/metrics lints the served metrics.
	}
	var failed int64
	if kh.usableStore() == nil {
		failed = 1
	}
	send(m.failed, prometheus.GaugeValue, failed)
	a := kh.store
	if a == nil {
		return
	}
	send(m.versions, prometheus.CounterValue, a.Versions.Load())
	send(m.bytes, prometheus.CounterValue, a.Bytes.Load())
	send(m.failedSaves, prometheus.CounterValue, a.FailedSaves.Load())
	send(m.slotTrims, prometheus.CounterValue, a.SlotTrims.Load())
	send(m.disk, prometheus.GaugeValue, int64(diskBytes))
	send(m.limit, prometheus.GaugeValue, a.MaxBytes())
}
