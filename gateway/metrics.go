package gateway

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/route"
)

// maxClientVersions limits the distinct values of the label client_api_version, because clients can send any value.
// Further values are counted as "other".
const maxClientVersions = 32

// maxClientVersionLen bounds the length of a client_api_version value. A longer value is counted as "other".
const maxClientVersionLen = 32

// serverMetrics are the metrics of client traffic, with etcd's names where etcd has them.
type serverMetrics struct {
	methods map[string]*methodMetrics

	keepAliveFailures, watchFailures streamFailures
	alarms, rehearsal                *prometheus.GaugeVec
	requestSeconds                   *prometheus.HistogramVec
	stalledStreams, changeSets       prometheus.Counter
	largeWatchBytes                  prometheus.Gauge

	clientRequests *prometheus.CounterVec
	// versions maps a client version to a *[2]prometheus.Counter: one counter for unary calls, then one for streams.
	// Entries are never removed.
	versions     sync.Map
	versionCount atomic.Int32
}

// methodMetrics are the counters of one method.
type methodMetrics struct {
	// method is the full gRPC name of the method.
	method                  string
	stream                  bool
	started, received, sent prometheus.Counter
	handled                 [codes.Unauthenticated + 1]prometheus.Counter
	// handlingSeconds observes the duration of calls. It is nil unless Config.ExtensiveMetrics is set.
	handlingSeconds prometheus.Observer
	// request measures the duration of requests. It is nil for methods that etcd does not measure.
	request *requestSeconds
	// readOnlyTxn measures the duration of read-only transactions, separately from other transactions.
	readOnlyTxn *requestSeconds
	// resources counts requests by Kubernetes resource. It is nil if the method's requests have no keys.
	resources     []prometheus.Counter
	resourceIndex *route.Resources
}

type requestSeconds struct{ failed, succeeded prometheus.Observer }

// requestTypes maps method names to metric labels. It lists only the methods whose duration etcd measures.
var requestTypes = map[string]string{
	"Range": "Range", "Put": "Put", "DeleteRange": "DeleteRange", "Txn": "Txn", "Compact": "Compaction",
	"LeaseGrant": "LeaseGrant", "LeaseRevoke": "LeaseRevoke",
}

// keyedMethods lists the methods that have a request counter for each Kubernetes resource.
var keyedMethods = []string{"Range", "RangeStream", "Put", "DeleteRange", "Txn"}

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
	groupQuotas := auto.NewGaugeVec(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_group_quota_bytes", Help: "Quota of a group that is named in --group-quota-backend-bytes.",
	}, []string{"group"})
	for name, n := range cfg.GroupQuotaBytes {
		groupQuotas.WithLabelValues(name).Set(float64(n))
	}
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
		clientRequests: counter("etcd", "server", "client_requests_total",
			"The total number of client requests per client version.", "type", "client_api_version"),
		requestSeconds: auto.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "etcd", Subsystem: "server", Name: "request_duration_seconds",
			Help:    "Response latency distribution in seconds for each type.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 14),
		}, []string{"type", "success"}),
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

// addMethods creates the counters of every method that g serves.
func (m *serverMetrics) addMethods(cfg *Config, g *transport.Server) {
	auto := promauto.With(cfg.Registerer)
	labels := []string{"grpc_type", "grpc_service", "grpc_method"}
	vec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	started := vec("grpc_server_started_total", "Total number of RPCs started on the server.", labels...)
	handled := vec("grpc_server_handled_total",
		"Total number of RPCs completed on the server, regardless of success or failure.", append(labels, "grpc_code")...)
	received := vec("grpc_server_msg_received_total",
		"Total number of RPC stream messages received on the server.", labels...)
	sent := vec("grpc_server_msg_sent_total",
		"Total number of gRPC stream messages sent by the server.", labels...)
	var handling *prometheus.HistogramVec
	if cfg.ExtensiveMetrics {
		handling = auto.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "grpc_server_handling_seconds",
			Help:    "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
			Buckets: prometheus.DefBuckets,
		}, labels)
	}

	byResource := auto.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pebbledash", Subsystem: "gateway", Name: "requests_total",
		Help: "Requests by method and by the resource of their first key. Resources that are not listed in " +
			"--resource-groups are counted as \"other\".",
	}, []string{"method", "resource"})
	resourceIndex := cfg.Routes.Resources()

	m.methods = map[string]*methodMetrics{}
	for service, info := range g.GetServiceInfo() {
		for _, method := range info.Methods {
			id := []string{callType(method), service, method.Name}
			mm := &methodMetrics{
				method:   "/" + service + "/" + method.Name,
				stream:   method.IsClientStream || method.IsServerStream,
				started:  started.WithLabelValues(id...),
				received: received.WithLabelValues(id...),
				sent:     sent.WithLabelValues(id...),
			}
			for code := range mm.handled {
				mm.handled[code] = handled.WithLabelValues(append(id, codes.Code(code).String())...)
			}
			if handling != nil {
				mm.handlingSeconds = handling.WithLabelValues(id...)
			}
			if kind, ok := requestTypes[method.Name]; ok && strings.HasPrefix(service, "etcdserverpb.") {
				mm.request = m.secondsOf(kind)
				if kind == "Txn" {
					mm.readOnlyTxn = m.secondsOf("ReadonlyTxn")
				}
			}
			if service == "etcdserverpb.KV" && slices.Contains(keyedMethods, method.Name) {
				mm.resourceIndex = resourceIndex
				for _, name := range resourceIndex.Names() {
					mm.resources = append(mm.resources, byResource.WithLabelValues(method.Name, name))
				}
			}
			m.methods[mm.method] = mm
		}
	}
}

func (m *serverMetrics) secondsOf(kind string) *requestSeconds {
	return &requestSeconds{
		failed:    m.requestSeconds.WithLabelValues(kind, "false"),
		succeeded: m.requestSeconds.WithLabelValues(kind, "true"),
	}
}

func callType(m grpc.MethodInfo) string {
	switch {
	case m.IsClientStream && m.IsServerStream:
		return "bidi_stream"
	case m.IsClientStream:
		return "client_stream"
	case m.IsServerStream:
		return "server_stream"
	default:
		return "unary"
	}
}

// countVersion increments the call counter for the given client version.
func (m *serverMetrics) countVersion(version string, stream bool) {
	if len(version) > maxClientVersionLen {
		version = "other"
	}
	entry, ok := m.versions.Load(version)
	if !ok {
		full := m.versionCount.Add(1) > maxClientVersions
		if full {
			version = "other"
		}
		entry, ok = m.versions.LoadOrStore(version, &[2]prometheus.Counter{
			m.clientRequests.WithLabelValues("unary", version),
			m.clientRequests.WithLabelValues("stream", version),
		})
		if full || ok {
			m.versionCount.Add(-1) // The map is full, or a concurrent call has already added this version.
		}
	}
	counters := entry.(*[2]prometheus.Counter)
	if stream {
		counters[1].Inc()
	} else {
		counters[0].Inc()
	}
}

// countResource increments the request counter of one resource. The first key in req determines the resource.
func (m *methodMetrics) countResource(req any) {
	if m.resources != nil {
		m.resources[m.resourceIndex.Of(firstKey(req))].Inc()
	}
}

// firstKey returns the first key that a request names, or nil if it names none.
func firstKey(req any) []byte {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return r.Key
	case *pb.PutRequest:
		return r.Key
	case *pb.DeleteRangeRequest:
		return r.Key
	case *pb.TxnRequest:
		if len(r.Compare) > 0 {
			return r.Compare[0].GetKey()
		}
		for _, branch := range [...][]*pb.RequestOp{r.Success, r.Failure} {
			if len(branch) > 0 {
				return firstKeyOf(branch[0])
			}
		}
	}
	return nil
}

func firstKeyOf(op *pb.RequestOp) []byte {
	switch u := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return u.RequestRange.GetKey()
	case *pb.RequestOp_RequestPut:
		return u.RequestPut.GetKey()
	case *pb.RequestOp_RequestDeleteRange:
		return u.RequestDeleteRange.GetKey()
	}
	return nil // Ignore the keys of a nested transaction.
}

// finish counts a call that has ended, and observes its duration. req is nil for a stream.
func (m *methodMetrics) finish(req any, took time.Duration, err error) {
	code := rpcerr.CodeOf(err)
	if int(code) >= len(m.handled) {
		code = codes.Unknown
	}
	m.handled[code].Inc()
	if m.handlingSeconds != nil {
		m.handlingSeconds.Observe(took.Seconds())
	}
	h := m.request
	if h == nil {
		return
	}
	if m.readOnlyTxn != nil && onlyRanges(req) {
		h = m.readOnlyTxn
	}
	if err != nil {
		h.failed.Observe(took.Seconds())
	} else {
		h.succeeded.Observe(took.Seconds())
	}
}

// onlyRanges reports whether req is a transaction whose operations are all ranges.
func onlyRanges(req any) bool {
	txn, ok := req.(*pb.TxnRequest)
	if !ok {
		return false
	}
	for _, branch := range [2][]*pb.RequestOp{txn.Success, txn.Failure} {
		for _, op := range branch {
			if _, ok := op.Request.(*pb.RequestOp_RequestRange); !ok {
				return false
			}
		}
	}
	return true
}

// streamFailures counts the receive failures and the send failures on the streams of one API.
type streamFailures struct{ receive, send prometheus.Counter }

func registerMemoryMetrics(reg prometheus.Registerer, b *memory.Budget) {
	auto := promauto.With(reg)
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_request_memory_limit_bytes", Help: "Memory that all requests may claim together.",
	}, func() float64 { return float64(b.TotalBytes()) })
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_request_memory_bytes", Help: "Memory that requests have claimed.",
	}, func() float64 { return float64(b.UsedBytes()) })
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
