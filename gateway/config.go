package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/openfiles"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures a Server. A zero field selects the default. Defaults match etcd's where etcd has the same setting.
type Config struct {
	// MaxRequestBytes limits the size of a write request. For compatibility, a request is measured by the size of the
	// raft entry that etcd would create for it.
	MaxRequestBytes int
	// MaxTxnOps limits the number of operations in each branch of a transaction.
	MaxTxnOps int
	// StreamChunkBytes is the approximate size of a RangeStream's messages.
	StreamChunkBytes int
	// RequestMemoryBytes is the memory that all requests may claim together. The default is 16 GiB.
	RequestMemoryBytes int64
	// MemoryLimitBytes, if not 0, is the memory of the whole process. Near it, the server does only small work. It needs Linux.
	MemoryLimitBytes int64
	// ShrinkCaches, if set, is called repeatedly while the process is near that limit.
	ShrinkCaches func()

	// MaxConcurrentStreams bounds the concurrent calls on one connection.
	MaxConcurrentStreams uint32
	// MaxConnections bounds the connections of all listeners together. Further connections are closed at once. A single
	// client address may use three quarters of the limit.
	MaxConnections int
	// MaxPendingConnections limits the new connections whose protocol (gRPC or HTTP) is not known yet. At the limit,
	// the server makes room by closing the oldest connection that has sent nothing.
	MaxPendingConnections int
	// HandshakeTimeout limits how long a connection may stay pending, that is, with its protocol still unknown.
	HandshakeTimeout time.Duration
	// StreamWorkers is the number of long-lived goroutines that serve calls. If it is 0, each call starts a
	// new goroutine.
	StreamWorkers uint32

	// KeepaliveMinTime is the minimum interval between a client's pings.
	KeepaliveMinTime time.Duration
	// KeepaliveInterval is how long a client may be silent before the server pings it.
	KeepaliveInterval time.Duration
	// KeepaliveTimeout is how long the server waits for the answer to a ping.
	KeepaliveTimeout time.Duration

	// Serving, if not nil, is closed once the server accepts clients. Until then, the server is not ready.
	Serving <-chan struct{}

	// RequestTimeout limits the duration of a write, except for a range delete or a lease revocation.
	RequestTimeout time.Duration
	// ElectionTimeout is raft's election timeout. It determines how soon "require leader" streams end after the leader
	// is lost.
	ElectionTimeout time.Duration
	// SlowRequest is the threshold for logging a call as slow. At most one slow call is logged per second.
	SlowRequest time.Duration
	// WatchProgressInterval is the interval between progress notifications on an idle watch that asks for them.
	WatchProgressInterval time.Duration
	// MaxWatchResponseBytes limits the size of a watch response that carries one very large revision. The default is
	// 2 GiB, the most that etcd's clients accept.
	MaxWatchResponseBytes int

	// ProductVersion is Pebbledash's own version. Backups record it.
	ProductVersion string
	// QuotaBytes limits the total size of all versions of all keys. A negative value means no limit.
	QuotaBytes int64
	// GroupQuotaBytes holds the quotas of individual groups, by group name. See gateway/internal/groupquota.
	GroupQuotaBytes map[string]int64

	// CorruptCheckTime is the interval at which the leader compares the members' data. 0 disables the check.
	CorruptCheckTime time.Duration
	// CompactHashCheckTime is like CorruptCheckTime, but compares the data only if there has been a new compaction.
	CompactHashCheckTime time.Duration

	// Hub fans out the store's events. The caller creates it, because the store needs it before the Server exists.
	Hub *watchcache.Hub
	// Planes holds the control planes in the store. By default it has only /registry.
	Planes *route.Planes
	// PlaneQuotas enforces the quotas of control planes. It may be nil.
	PlaneQuotas PlaneQuotas
	// Purger serves the Purge service. It may be nil.
	Purger Purger
	// PermitRepair serves the Repairs service. It may be nil.
	PermitRepair func(ctx context.Context, name string, isDryRun bool) (member.RepairPermit, error)
	// Checkup serves the Checkup service. It may be nil.
	Checkup func(ctx context.Context) (*checkup.Status, error)
	// Mirror is set if the member is a mirror. See [Server.Destination].
	Mirror Mirror
	// Authors, if set, returns the users who may have written the version v. The parameter prev is the version that the
	// History service listed just before v. NB: prev may be nil, or belong to a different key.
	Authors func(prev, v *historypb.Version) []*historypb.Author

	// Search implements the Search service. If it is nil, searches are refused.
	Search SearchFunc

	// Admission decides when requests may run. If it is nil, every request runs immediately.
	Admission *admission.Limiter

	// Tokens issues authentication tokens. Nil selects etcd's "simple" tokens.
	Tokens auth.TokensFactory
	// BcryptCost is the cost of password hashes. A value out of range means bcrypt's default.
	BcryptCost int
	// ClientCertAuth enables identification by certificate. If a client sends no token, the common name of its
	// certificate is its user name.
	ClientCertAuth bool

	// DisableJSON turns off the JSON API below /v3/.
	DisableJSON bool
	// CORSOrigins lists the origins whose web pages may use the client ports. "*" allows all.
	CORSOrigins []string
	// HostWhitelist lists the host names that are accepted in plaintext HTTP requests. "*" or an empty list allows all.
	HostWhitelist []string
	// OwnHosts lists the member's own host names, by which a browser may call it without TLS.
	OwnHosts []string
	// SplitHTTP makes [Server.Serve] and [Server.ServeOptionalTLS] serve only gRPC. [Server.ServeHTTPOnly] serves the rest.
	SplitHTTP bool
	// JSONNeedsTLS refuses the JSON API on connections without TLS.
	JSONNeedsTLS bool
	// HasClientCA is set if TLS listeners ask for a certificate. The metrics listeners then show the state of the process
	// only over TLS.
	HasClientCA bool

	// Profiling enables the pages below /debug/pprof/, which serve profiles of the process.
	Profiling bool
	// TracerProvider receives the spans of calls. Nil turns tracing off.
	TracerProvider trace.TracerProvider
	// TracesPerMillion is the sampling rate for calls that arrive without a trace context.
	TracesPerMillion int32
	// Routes is the table that assigns keys to raft groups. It is used for quotas and request counters.
	Routes *route.Table

	// ExtensiveMetrics adds histograms of the time that calls take.
	ExtensiveMetrics bool
	// Registerer registers the metrics, and Gatherer reads them for /metrics. By default the Server uses a
	// private registry.
	Registerer prometheus.Registerer
	Gatherer   prometheus.Gatherer

	Logger *slog.Logger
	Clock  clock.Clock

	// writeTimeout replaces the default of transport.Config.WriteTimeout. Only tests set it.
	writeTimeout time.Duration
}

// DefaultQuotaBytes is the default of Config.QuotaBytes. It equals etcd's default.
const DefaultQuotaBytes = 2 << 30

const (
	defaultMaxRequestBytes = 1536 << 10
	// gRPC accepts messages of up to MaxRequestBytes + recvOverhead bytes.
	recvOverhead = 512 << 10
)

func (c Config) withDefaults() Config {
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, defaultMaxRequestBytes)
	c.RequestMemoryBytes = min(cmp.Or(c.RequestMemoryBytes, 16<<30), math.MaxInt/8)
	c.MaxTxnOps = cmp.Or(c.MaxTxnOps, 128)
	c.StreamChunkBytes = cmp.Or(c.StreamChunkBytes, kvsvc.DefaultChunkBytes)
	c.MaxConcurrentStreams = cmp.Or(c.MaxConcurrentStreams, math.MaxUint32)
	c.MaxConnections = cmp.Or(c.MaxConnections, openfiles.Shares().Clients)
	c.MaxPendingConnections = cmp.Or(c.MaxPendingConnections, 1<<10)
	c.HandshakeTimeout = cmp.Or(c.HandshakeTimeout, 30*time.Second)
	c.KeepaliveMinTime = cmp.Or(c.KeepaliveMinTime, 5*time.Second)
	c.KeepaliveInterval = cmp.Or(c.KeepaliveInterval, 2*time.Hour)
	c.KeepaliveTimeout = cmp.Or(c.KeepaliveTimeout, 20*time.Second)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, time.Second)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 5*time.Second+2*c.ElectionTimeout)
	c.SlowRequest = cmp.Or(c.SlowRequest, 300*time.Millisecond)
	c.WatchProgressInterval = cmp.Or(c.WatchProgressInterval, 10*time.Minute)
	c.MaxWatchResponseBytes = cmp.Or(c.MaxWatchResponseBytes, math.MaxInt32)
	c.QuotaBytes = cmp.Or(c.QuotaBytes, DefaultQuotaBytes)
	if c.Planes == nil {
		c.Planes = route.NewPlanes(route.DefaultEtcdPrefix)
	}
	if c.Routes == nil {
		c.Routes = route.CoreOnly()
	}
	if c.Registerer == nil {
		c.Registerer = prometheus.NewRegistry()
	}
	if c.Gatherer == nil {
		c.Gatherer, _ = c.Registerer.(prometheus.Gatherer)
	}
	if c.Gatherer == nil {
		c.Gatherer = prometheus.NewRegistry()
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	return c
}
