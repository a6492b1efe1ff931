package auditlog

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Metrics holds the metrics of a Log. They are registered even if the member has no audit log.
type Metrics struct {
	stored, dropped        prometheus.Counter
	queuedBytes, diskBytes prometheus.Gauge
}

// NewMetrics registers the metrics, unless r is nil.
func NewMetrics(r prometheus.Registerer) *Metrics {
	factory := promauto.With(r)
	return &Metrics{
		stored: factory.NewCounter(prometheus.CounterOpts{
			Name: "pebbledash_auditlog_stored_total", Help: "Number of write requests recorded in the audit log. They " +
				"come from kube-apiserver's audit webhook or from another member.",
		}),
		dropped: factory.NewCounter(prometheus.CounterOpts{
			Name: "pebbledash_auditlog_dropped_total", Help: "Audit events that were dropped. A batch that cannot be " +
				"read counts as one event.",
		}),
		queuedBytes: factory.NewGauge(prometheus.GaugeOpts{
			Name: "pebbledash_auditlog_queued_bytes", Help: "Bytes of audit events waiting to be written to disk. The limit is 16 MiB.",
		}),
		diskBytes: factory.NewGauge(prometheus.GaugeOpts{
			Name: "pebbledash_auditlog_disk_bytes", Help: "Size of the audit log on disk. The limit is a quarter of " +
				"the history's size limit (--history-max-bytes).",
		}),
	}
}
