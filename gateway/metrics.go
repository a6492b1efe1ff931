package gateway

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// serverMetrics are the metrics of the server and its services, with etcd's names where etcd has them. gateway/internal/call
// has those of calls.
type serverMetrics struct {
	keepAliveFailures, watchFailures streamFailures
	alarms, rehearsal                *prometheus.GaugeVec
	stalledStreams, changeSets       prometheus.Counter
	largeWatchBytes                  prometheus.Gauge
}

func newServerMetrics(cfg *Config, c *grpccodec.Codec, conns *entrance.Limiter, authority *users.Authority) *serverMetrics {
	reg := cfg.Registerer
	auto := promauto.With(reg)
	auto.NewGauge(prometheus.GaugeOpts{
		Namespace: "etcd", Subsystem: "server", Name: "version",
		Help:        "Which version is running. 1 for 'server_version' label with current version.",
		ConstLabels: prometheus.Labels{"server_version": service.ServerVersion},
	}).Set(1)
	auto.NewGauge(prometheus.GaugeOpts{
		Namespace: "etcd", Subsystem: "cluster", Name: "version",
		Help:        "Which version is running. 1 for 'cluster_version' label with current cluster version",
		ConstLabels: prometheus.Labels{"cluster_version": service.MinorVersion},
	}).Set(1)
	auto.NewGauge(prometheus.GaugeOpts{
		Namespace: "etcd", Subsystem: "server", Name: "quota_backend_bytes",
		Help: "Current backend storage quota size in bytes.",
	}).Set(float64(cfg.QuotaBytes))
	_ = reg.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "etcd_debugging", Subsystem: "auth", Name: "revision",
		Help: "The current revision of auth store.",
	}, func() float64 { return float64(authority.Current().Revision()) }))
	counter := func(namespace, subsystem, name, help string, labels ...string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Subsystem: subsystem, Name: name, Help: help,
		}, labels)
	}
	m := &serverMetrics{
		alarms: auto.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "etcd_debugging", Subsystem: "server", Name: "alarms",
			Help: "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm",
		}, []string{"server_id", "alarm_type"}),
	}
	m.largeWatchBytes = auto.NewGauge(prometheus.GaugeOpts{
		Namespace: "pebbledash", Subsystem: "gateway", Name: "large_watch_bytes",
		Help: "Bytes of memory held by watch responses for very large revisions.",
	})
	m.stalledStreams = counter("pebbledash", "gateway", "stalled_streams_total",
		"Calls that the server ended because the client stopped reading or sending.").WithLabelValues()
	m.changeSets = counter("pebbledash", "gateway", "sent_change_sets_total",
		"Sets of changes that were sent completely, for incremental and continuous backups.").WithLabelValues()
	m.rehearsal = auto.NewGaugeVec(prometheus.GaugeOpts{
		Namespace: "pebbledash", Subsystem: "gateway", Name: "backup_rehearsal_timestamp_seconds",
		Help: "Time of the last successful trial restore, and the deadline for the next, as a backup follower has reported them, or 0.",
	}, []string{"time"})
	m.rehearsal.WithLabelValues("last")
	m.rehearsal.WithLabelValues("deadline")
	failures := counter("etcd", "network", "server_stream_failures_total",
		"The total number of stream failures from the local server.", "Type", "API")
	failuresOf := func(api string) streamFailures {
		return streamFailures{receive: failures.WithLabelValues("receive", api), send: failures.WithLabelValues("send", api)}
	}
	m.keepAliveFailures = failuresOf("lease-keepalive")
	m.watchFailures = failuresOf("watch")

	bytes := func(name, help string, n *atomic.Int64) {
		auto.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "etcd", Subsystem: "network", Name: name, Help: help,
		}, func() float64 { return float64(n.Load()) })
	}
	bytes("client_grpc_sent_bytes_total", "The total number of bytes sent to grpc clients.", &c.Sent)
	bytes("client_grpc_received_bytes_total", "The total number of bytes received from grpc clients.", &c.Received)

	gauge := func(name, help string, value func() int) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "pebbledash", Subsystem: "gateway", Name: name, Help: help,
		}, func() float64 { return float64(value()) })
	}
	gauge("connections", "Client connections.", conns.NumOpen)
	gauge("connections_limit", "Maximum number of client connections.", func() int { return cfg.MaxConnections })
	gauge("pending_connections", "Client connections whose protocol is not known yet.", conns.NumPending)
	gauge("pending_connections_limit", "Limit of pending_connections.", func() int { return cfg.MaxPendingConnections })
	count := func(name, help string, value func() int64) {
		auto.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "pebbledash", Subsystem: "gateway", Name: name, Help: help,
		}, func() float64 { return float64(value()) })
	}
	count("refused_connections_total", "Client connections that were closed because there were too many.", conns.Refused)
	count("dropped_connections_total",
		"Client connections that were closed before their protocol was known, to make room for new connections.", conns.Dropped)
	return m
}

// streamFailures counts the receive failures and the send failures on the streams of one API.
type streamFailures struct{ receive, send prometheus.Counter }

func registerMemoryMetrics(reg prometheus.Registerer, b *memory.Budget) {
	auto := promauto.With(reg)
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_request_memory_limit_bytes", Help: "Memory that all requests may reserve together.",
	}, func() float64 { return float64(b.TotalBytes()) })
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_request_memory_bytes", Help: "Memory that requests have reserved.",
	}, func() float64 { return float64(b.UsedBytes()) })
	auto.NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_gateway_request_memory_claimed_bytes_total", Help: "Sum of all memory that requests have reserved.",
	}, func() float64 { return float64(b.ClaimedBytes()) })
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_request_memory_waiters", Help: "Requests that wait for memory.",
	}, func() float64 { return float64(b.NumWaiting()) })
	auto.NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_gateway_request_memory_refusals_total", Help: "Times that a request did not fit into its resource's share of the memory.",
	}, func() float64 { return float64(b.NumRefused()) })
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_memory_pressure",
		Help: "How full the member's memory is: 0 at most half, 1 more, 2 so full that only small work starts, 3 so full that calls are ended.",
	}, func() float64 { return float64(b.Pressure()) })
}
