package controlplanes

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// maxReported limits the control planes that have time series. Those near their quota come first, for the alerts, and
// then the largest.
const maxReported = 200

func planeDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "controlplanes", name), help, []string{"prefix"}, nil)
}

var (
	descKnown    = prometheus.NewDesc("pebbledash_controlplanes_known", "Control planes that this member has recognised.", nil, nil)
	descBytes    = planeDesc("size_bytes", "Size of a control plane's versions that no compaction has freed.")
	descQuota    = planeDesc("quota_bytes", "Quota of a control plane, or 0 if it has none.")
	descChanges  = planeDesc("changes_total", "Puts and deletes of a control plane's keys.")
	descRequests = planeDesc("requests_total", "Reads and writes of a control plane's keys that this member has received.")
	descRefused  = planeDesc("refused_total", "Writes that this member has refused because of a control plane's quota.")
)

// Describe implements prometheus.Collector.
func (*Meter) Describe(descs chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descKnown, descBytes, descQuota, descChanges, descRequests, descRefused} {
		descs <- d
	}
}

// Collect implements prometheus.Collector.
func (m *Meter) Collect(metrics chan<- prometheus.Metric) {
	emit := func(d *prometheus.Desc, kind prometheus.ValueType, v int64, labels ...string) {
		metrics <- prometheus.MustNewConstMetric(d, kind, float64(v), labels...) //nolint:promlinter // The linter cannot follow a parameter.
	}
	emit(descKnown, prometheus.GaugeValue, int64(m.planes.Count()))
	all := m.Usage()
	urgency := func(u Usage) float64 {
		if u.QuotaBytes == 0 || u.Bytes < u.QuotaBytes/2 {
			return 0
		}
		return float64(u.Bytes) / float64(u.QuotaBytes)
	}
	slices.SortStableFunc(all, func(a, b Usage) int { return cmp.Compare(urgency(b), urgency(a)) })
	for _, u := range all[:min(len(all), maxReported)] {
		prefix := string(u.Prefix)
		emit(descBytes, prometheus.GaugeValue, u.Bytes, prefix)
		emit(descQuota, prometheus.GaugeValue, u.QuotaBytes, prefix)
		emit(descChanges, prometheus.CounterValue, u.Changes, prefix)
		emit(descRequests, prometheus.CounterValue, u.Requests, prefix)
		emit(descRefused, prometheus.CounterValue, u.Refused, prefix)
	}
}
