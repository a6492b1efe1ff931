package migrate

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// Describe implements prometheus.Collector. It describes nothing, because a promotion changes the metrics.
func (*Mirror) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Mirror) Collect(to chan<- prometheus.Metric) {
	st := s.Summary()
	add := func(kind prometheus.ValueType, name, help string, value float64) {
		to <- prometheus.MustNewConstMetric(prometheus.NewDesc("pebbledash_mirror_"+name, help, nil, nil), kind, value)
	}
	gauge := func(name, help string, value float64) { add(prometheus.GaugeValue, name, help, value) }
	flag := func(name, help string, isSet bool) {
		value := 0.0
		if isSet {
			value = 1
		}
		gauge(name, help, value)
	}
	flag("source_returned", "1 if the mirror was promoted, and its source serves clients again.", st.SourceReturned)
	if st.State == migrationpb.StandbyStatus_PROMOTED {
		return
	}
	var lastGap *migrationpb.Gap
	if len(st.Gaps) > 0 {
		lastGap = st.Gaps[len(st.Gaps)-1]
	}
	flag("in_step", "1 if the mirror had all changes of its source within the last three seconds.", st.State == migrationpb.StandbyStatus_IN_STEP)
	flag("stopped", "1 if the source was emptied, restored or replaced, and the mirror keeps its copy.", st.State == migrationpb.StandbyStatus_STOPPED)
	gauge("source_alarms", "Kinds of alarms that the source has raised.", float64(len(st.SourceAlarms)))
	gauge("lag_seconds", "Time since the mirror had all changes of its source. In step, the time that it took to store the last one.", st.LagSeconds)
	gauge("source_revision", "Revision of the source, as last seen.", float64(st.SourceRevision))
	gauge("gaps", "Gaps in the history, because the source had compacted changes that the mirror had missed; at most 64.", float64(len(st.Gaps)))
	gauge("last_gap_timestamp_seconds", "When the mirror found its last gap, or 0.", float64(lastGap.GetTimeUnixMs())/1000)
	gauge("earlier_copies", "Copies that were set aside, by a reset or because they were damaged.", float64(len(st.EarlierCopies)))
	gauge("comparison_timestamp_seconds", "When the mirror last compared its hash with its source's, or 0.", float64(st.Comparison.GetTimeUnixMs())/1000)
	flag("comparison_differs", "1 if the hashes differed at the last comparison.", st.Comparison.GetHash() != st.Comparison.GetSourceHash())
	add(prometheus.CounterValue, "failures_total", "Failed attempts to follow the source, to copy its users, or to compare.", float64(s.failures.Load()))
	add(prometheus.CounterValue, "snapshots_total", "Snapshots that the mirror has requested of its source.", float64(s.session.snapshots.Load()))
}
