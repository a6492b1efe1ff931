package call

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

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/storage/route"
)

// maxClientVersions limits the distinct values of the label client_api_version, because clients can send any value.
// Further values are counted as "other".
const maxClientVersions = 32

// maxClientVersionLen bounds the length of a client_api_version value. A longer value is counted as "other".
const maxClientVersionLen = 32

// metrics are the metrics of calls, with etcd's names where etcd has them.
type metrics struct {
	// methods holds the counters of each method, by its full name.
	methods        map[string]*methodMetrics
	requestSeconds *prometheus.HistogramVec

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

func newMetrics(reg prometheus.Registerer) *metrics {
	auto := promauto.With(reg)
	return &metrics{
		clientRequests: auto.NewCounterVec(prometheus.CounterOpts{
			Namespace: "etcd", Subsystem: "server", Name: "client_requests_total",
			Help: "The total number of client requests per client version.",
		}, []string{"type", "client_api_version"}),
		requestSeconds: auto.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "etcd", Subsystem: "server", Name: "request_duration_seconds",
			Help:    "Response latency distribution in seconds for each type.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 14),
		}, []string{"type", "success"}),
	}
}

// addMethods creates the counters of every method of the services.
func (m *metrics) addMethods(cfg *Config, services map[string]grpc.ServiceInfo) {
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
	for service, info := range services {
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
					mm.resources = append(mm.resources, byResource.WithLabelValues(method.Name, route.KubectlName(name)))
				}
			}
			m.methods[mm.method] = mm
		}
	}
}

func (m *metrics) secondsOf(kind string) *requestSeconds {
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
func (m *metrics) countVersion(version string, stream bool) {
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
