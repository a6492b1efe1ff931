package console

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// The overview shows these metrics.
const (
	syncMetric    = "etcd_disk_wal_fsync_duration_seconds"
	watchesMetric = "etcd_debugging_mvcc_watcher_total"
	seatsMetric   = "pebbledash_flowcontrol_nominal_limit_seats"
	usedMetric    = "pebbledash_flowcontrol_current_executing_seats"
	waitingMetric = "pebbledash_flowcontrol_current_inqueue_requests"
)

// shownMetrics is a collector of the overview's metrics. To gather all series would take a megabyte for each poll.
type shownMetrics struct {
	all     prometheus.Collector
	isShown map[*prometheus.Desc]bool
}

// gathererOfShown returns a Gatherer of the overview's metrics.
//
// REQUIRES: these are already registered.
func gathererOfShown(all *prometheus.Registry) prometheus.Gatherer {
	shown := shownMetrics{all, map[*prometheus.Desc]bool{}}
	names := []string{syncMetric, watchesMetric, seatsMetric, usedMetric, waitingMetric}
	drain(all.Describe, func(d *prometheus.Desc) {
		text := d.String() // A Desc reveals its name in no other way.
		if slices.ContainsFunc(names, func(name string) bool { return strings.Contains(text, `fqName: "`+name+`"`) }) {
			shown.isShown[d] = true
		}
	})
	reg := prometheus.NewRegistry()
	reg.MustRegister(shown)
	return reg
}

// Describe implements prometheus.Collector.
func (shownMetrics) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s shownMetrics) Collect(to chan<- prometheus.Metric) {
	drain(s.all.Collect, func(m prometheus.Metric) {
		if s.isShown[m.Desc()] {
			to <- m
		}
	})
}

// drain calls fn for all that produce sends.
func drain[T any](produce func(chan<- T), fn func(T)) {
	const queued = 256
	values := make(chan T, queued)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for v := range values {
			fn(v)
		}
	}()
	defer func() {
		close(values)
		<-done
	}()
	produce(values)
}
