package call

import (
	"context"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Leader() uint64
	LeaderSilence() time.Duration
	IsLearner() bool
}

// Config configures an Interceptor.
type Config struct {
	Store    Store
	Claims   *Claims
	Refusals *RefusalLog
	Codec    *grpccodec.Codec
	Stalls   *stall.Monitor
	// ServeList serves an admitted list, and takes over its seats.
	ServeList func(ctx context.Context, v admission.Visit, req any, handler grpc.UnaryHandler) (any, error)
	// CheckMethod, if set, returns an error while the member must not serve a method. It must not block.
	CheckMethod func(method string) error

	// See gateway.Config for these settings.
	Admission        *admission.Limiter
	ElectionTimeout  time.Duration
	SlowRequest      time.Duration
	TracerProvider   trace.TracerProvider
	TracesPerMillion int32
	Routes           *route.Table
	ExtensiveMetrics bool
	Registerer       prometheus.Registerer
}

// An Interceptor does what all calls share, before and after their handlers.
type Interceptor struct {
	base    *service.Base
	cfg     Config
	metrics *metrics
	tracer  *tracer

	slowLogThrottle throttle.Throttle
	// leaderStreams holds the streams that must end when the cluster has no leader.
	leaderStreams streamSet
	// watches holds the clients' watch streams, if Config.CheckMethod is set.
	watches streamSet
}

// NewInterceptor returns an Interceptor. Call AddMethods before the first call arrives.
func NewInterceptor(base *service.Base, cfg Config) *Interceptor {
	return &Interceptor{
		base: base, cfg: cfg, metrics: newMetrics(cfg.Registerer), tracer: newTracer(cfg.TracerProvider, cfg.TracesPerMillion, base.Clock),
	}
}

// AddMethods creates the metrics of the services' methods. It must be called only once.
func (in *Interceptor) AddMethods(services map[string]grpc.ServiceInfo) {
	in.metrics.addMethods(&in.cfg, services)
}

// Tap checks a call's metadata before the call starts. It refuses the call if the metadata is invalid, if the client
// requires a leader and the member has no leader, or if Config.CheckMethod refuses it. Tap must not block, because it
// runs on the goroutine that reads the connection.
func (in *Interceptor) Tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	m := in.metrics.methods[info.FullMethodName]
	if m == nil {
		return ctx, nil // gRPC itself rejects the unknown method.
	}
	version := "unknown"
	if vs := info.Header[rpctypes.MetadataClientAPIVersionKey]; len(vs) > 0 {
		version = vs[0]
	}
	var err error
	if !utf8.ValidString(version) {
		err = rpctypes.ErrGRPCInvalidClientAPIVersion
	} else {
		in.metrics.countVersion(version, m.stream)
		if requiresLeader(info.Header) && in.lacksLeader(m.stream) {
			err = rpctypes.ErrGRPCNoLeader
		} else if in.cfg.CheckMethod != nil {
			err = in.cfg.CheckMethod(info.FullMethodName)
		}
	}
	if err != nil {
		m.started.Inc()
		m.handled[status.Code(err)].Inc()
	}
	return ctx, err
}

func requiresLeader(md metadata.MD) bool {
	vs := md[rpctypes.MetadataRequireLeaderKey]
	return len(vs) > 0 && vs[0] == rpctypes.MetadataHasLeader
}
