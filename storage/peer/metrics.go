package peer

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// formatID formats an ID as etcd does in labels and logs.
func formatID(id uint64) string { return strconv.FormatUint(id, 16) }

// metrics holds the metrics of peer connections. A metric that etcd also exports has the same name as in etcd.
type metrics struct {
	local string

	active                   *prometheus.GaugeVec
	disconnected             *prometheus.CounterVec
	sentBytes, receivedBytes *prometheus.CounterVec
	sentFailures             *prometheus.CounterVec
	roundTrip                *prometheus.HistogramVec
	snapshotSent             snapshotMetrics
	snapshotReceived         snapshotMetrics
	busyCalls                prometheus.Counter
	dropped                  *prometheus.CounterVec
}

type snapshotMetrics struct {
	success, failures *prometheus.CounterVec
	inflight          *prometheus.GaugeVec
	seconds           *prometheus.HistogramVec
}

func newMetrics(reg prometheus.Registerer, t *Transport) *metrics {
	factory := promauto.With(reg)
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{
			Namespace: "etcd", Subsystem: "network", Name: name, Help: help,
		}, labels)
	}
	gauge := func(name, help string, labels ...string) *prometheus.GaugeVec {
		return factory.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "etcd", Subsystem: "network", Name: name, Help: help,
		}, labels)
	}
	histogram := func(name, help, label string, buckets []float64) *prometheus.HistogramVec {
		return factory.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "etcd", Subsystem: "network", Name: name, Help: help, Buckets: buckets,
		}, []string{label})
	}
	// Use the same buckets as etcd.
	snapshotBuckets := prometheus.ExponentialBuckets(0.1, 2, 10)
	m := &metrics{
		local:         formatID(t.cfg.MemberID),
		active:        gauge("active_peers", "The current number of active peer connections.", "Local", "Remote"),
		disconnected:  counter("disconnected_peers_total", "The total number of disconnected peers.", "Local", "Remote"),
		sentBytes:     counter("peer_sent_bytes_total", "The total number of bytes sent to peers.", "To"),
		receivedBytes: counter("peer_received_bytes_total", "The total number of bytes received from peers.", "From"),
		sentFailures:  counter("peer_sent_failures_total", "The total number of send failures from peers.", "To"),
		roundTrip: histogram("peer_round_trip_time_seconds", "Round-Trip-Time histogram between peers", "To",
			prometheus.ExponentialBuckets(0.0001, 2, 16)),
		snapshotSent: snapshotMetrics{
			success:  counter("snapshot_send_success", "Total number of successful snapshot sends", "To"),
			failures: counter("snapshot_send_failures", "Total number of snapshot send failures", "To"),
			inflight: gauge("snapshot_send_inflights_total", "Total number of inflight snapshot sends", "To"),
			seconds: histogram("snapshot_send_total_duration_seconds",
				"Total latency distributions of v3 snapshot sends", "To", snapshotBuckets),
		},
		snapshotReceived: snapshotMetrics{
			success:  counter("snapshot_receive_success", "Total number of successful snapshot receives", "From"),
			failures: counter("snapshot_receive_failures", "Total number of snapshot receive failures", "From"),
			inflight: gauge("snapshot_receive_inflights_total", "Total number of inflight snapshot receives", "From"),
			seconds: histogram("snapshot_receive_total_duration_seconds",
				"Total latency distributions of v3 snapshot receives", "From", snapshotBuckets),
		},
		busyCalls: factory.NewCounter(prometheus.CounterOpts{
			Name: "pebbledash_peer_refused_calls_total",
			Help: "Calls from other members that were refused because too many calls were in progress.",
		}),
		dropped: factory.NewCounterVec(prometheus.CounterOpts{
			Namespace: "pebbledash", Subsystem: "peer", Name: "dropped_messages_total",
			Help: "Raft messages to a member that were dropped, by reason.",
		}, []string{"To", "why"}),
	}
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_peer_connections", Help: "Accepted connections that are open.",
	}, func() float64 { return float64(t.entrance.NumOpen()) })
	factory.NewGauge(prometheus.GaugeOpts{
		Name: "pebbledash_peer_connections_limit", Help: "Maximum number of accepted connections.",
	}).Set(float64(t.cfg.MaxConnections))
	factory.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "pebbledash", Subsystem: "peer", Name: "closed_connections_total",
		Help: "Accepted connections that were closed because there were too many.",
	}, func() float64 { return float64(t.entrance.Refused() + t.entrance.Dropped()) })
	if reg != nil {
		reg.MustRegister(queueCollector{t})
	}
	return m
}

// queueCollector collects the lengths of the queues at scrape time.
type queueCollector struct{ t *Transport }

var (
	descBytes   = prometheus.NewDesc("pebbledash_peer_queued_bytes", "Bytes that wait to be sent to a member.", []string{"To"}, nil)
	descRecords = prometheus.NewDesc("pebbledash_peer_queued_records", "Messages and calls that wait to be sent to a member.", []string{"To"}, nil)
	descDetour  = prometheus.NewDesc("pebbledash_peer_detour", "Whether the link to a member is cut, and other members relay its messages.", []string{"To"}, nil)
	descCalls   = prometheus.NewDesc("pebbledash_peer_calls", "Calls to another member that are waiting for a reply.", []string{"To"}, nil)
)

// Describe implements prometheus.Collector.
func (queueCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- descBytes
	ch <- descRecords
	ch <- descCalls
	ch <- descDetour
}

// Collect implements prometheus.Collector.
func (c queueCollector) Collect(ch chan<- prometheus.Metric) {
	for id, p := range *c.t.peers.Load() {
		var bytes, records, calls, detour float64
		if c.t.router.distantProcess(id) != "" {
			detour = 1
		}
		for s := p.session.Load(); s != nil; s = s.control.Load() {
			bytes += float64(s.out.bytes.Load())
			records += float64(s.out.messages.Load())
			calls += float64(s.calls.len())
		}
		ch <- prometheus.MustNewConstMetric(descBytes, prometheus.GaugeValue, bytes, formatID(id))
		ch <- prometheus.MustNewConstMetric(descRecords, prometheus.GaugeValue, records, formatID(id))
		ch <- prometheus.MustNewConstMetric(descCalls, prometheus.GaugeValue, calls, formatID(id))
		ch <- prometheus.MustNewConstMetric(descDetour, prometheus.GaugeValue, detour, formatID(id))
	}
}
