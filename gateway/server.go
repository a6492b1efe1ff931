package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math"
	"net"
	"net/http"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/keepalive"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/searchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/serving/connmux"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/gateway/serving/pages"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// The flow control windows are fixed, to bound the memory of a connection. By default, gRPC grows them up to
	// 16 MiB.
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// Server serves etcd's protocol from a Store. It builds the services, and connects them to the listeners.
type Server struct {
	service.Base
	cfg     Config
	store   Store
	metrics *serverMetrics
	codec   *grpccodec.Codec
	stalls  *stall.Monitor
	// memory is the memory for requests. claims hands it out to calls.
	memory      *memory.Budget
	claims      *call.Claims
	refusals    *call.RefusalLog
	interceptor *call.Interceptor
	groupQuotas *groupquota.Limiter

	mux *connmux.Mux
	// grpc serves clients.
	grpc *transport.Server
	// loopback serves the calls that the server makes to itself. It has no limit on concurrent calls, so that calls
	// waiting in etcd's Lock API cannot block others. This is safe, because each call stems from a client's request, and
	// those requests are limited.
	loopback *loopback.Loopback
	// destination is nil unless the member is a mirror.
	destination *Destination
	health      *health.Server
	// http serves clientPages on the client ports. Its requests must pass the checks of --cors and --host-whitelist
	// (Server.access).
	http *http.Server
	// ops is the HTTP server of the metrics listeners. opsPages routes its requests.
	ops                   *http.Server
	clientPages, opsPages *pages.Mux
	access                *httpaccess.Policy

	kv              *kvsvc.Server
	history         *historysvc.Server
	search          *searchsvc.Server
	resourceWatches *watchsvc.ResourceWatches

	stopOnce sync.Once
	// lifetime is cancelled when the server begins to stop.
	lifetime    context.Context
	endLifetime context.CancelFunc
	// background tracks the goroutines that live as long as the server.
	background sync.WaitGroup
}

// New returns a server for an open store. Call Stop or Close, even if Serve was never called.
func New(cfg Config, store Store) *Server {
	cfg = cfg.withDefaults()
	s := &Server{cfg: cfg, store: store, health: health.NewServer()}
	s.codec = &grpccodec.Codec{MaxTotalTxnOps: request.MaxTotalOps(cfg.MaxTxnOps)}
	s.lifetime, s.endLifetime = context.WithCancel(context.Background())
	s.memory = memory.NewBudget(int(cfg.RequestMemoryBytes))
	s.refusals = call.NewRefusalLog(cfg.Logger, cfg.Clock)
	maxSmallBytes := max(cfg.MaxRequestBytes, defaultMaxRequestBytes) + recvOverhead
	s.claims = call.NewClaims(s.memory, cfg.Planes, maxSmallBytes, s.refusals)
	store.LimitMemory(func(ctx context.Context) member.MemoryClaim { return s.claims.New(ctx, service.ForwardedCopies) })
	self := store.Status()
	s.Base = service.Base{
		Position: store, ClusterID: self.ClusterID, MemberID: self.MemberID, Log: cfg.Logger, Clock: cfg.Clock,
		Stopping: s.lifetime.Done(), Reserve: s.claims.Reserve, Lend: s.claims.Lend,
	}
	s.Users = newAuthority(&cfg, store, s.Stopping)
	s.mux = connmux.New(connmux.Config{
		MaxConnections: cfg.MaxConnections, MaxPending: cfg.MaxPendingConnections,
		IsSplit: cfg.SplitHTTP, Logger: cfg.Logger, Clock: cfg.Clock,
	})
	s.metrics = newServerMetrics(&cfg, s.codec, s.mux.Connections(), s.Users)
	registerMemoryMetrics(cfg.Registerer, s.memory)
	s.Alarms = alarms.New(store, cfg.Logger, s.metrics.alarms)
	s.groupQuotas = groupquota.New(store, groupquota.Config{
		Routes: cfg.Routes, QuotaBytes: cfg.QuotaBytes, GroupQuotaBytes: cfg.GroupQuotaBytes, Registerer: cfg.Registerer,
		OnRefusal: func(group string) { s.refusals.Add("the quota of a group is used up", slog.String("group", group)) },
	})
	s.stalls = stall.NewMonitor(s.Log, s.Clock, s.metrics.stalledStreams)
	s.interceptor = s.newInterceptor()
	s.grpc = s.newGRPCServer()
	s.loopback = loopback.New(loopback.Config{
		Tap: s.interceptor.Tap, Unary: s.interceptor.Unary, Stream: s.interceptor.Stream,
		Codec: s.codec, MaxMessageBytes: cfg.MaxRequestBytes + recvOverhead,
	})
	if cfg.Mirror != nil {
		s.destination = s.newDestination()
	}
	s.registerServices()
	s.interceptor.AddMethods(s.grpc.GetServiceInfo())
	s.initHTTP()
	s.startBackground()
	return s
}

// startBackground starts the goroutines that live as long as the server.
func (s *Server) startBackground() {
	cfg := &s.cfg
	if cfg.MemoryLimitBytes > 0 {
		backstop := &call.Backstop{
			Budget: s.memory, LimitBytes: cfg.MemoryLimitBytes, Measure: memory.ReadUsage, ShrinkCaches: cfg.ShrinkCaches,
			Shed: s.grpc.Shed, Log: s.Log,
		}
		s.background.Go(func() { backstop.Run(s.lifetime) })
	}
	if d := s.destination; d != nil {
		s.background.Go(func() { _ = d.server.Serve(d.pipe) })
	}
	s.background.Go(s.interceptor.MonitorLeader)
	quotas := kvsvc.NewQuotaMonitor(s.kv)
	s.background.Go(func() { quotas.Run(s.lifetime) })
	if cfg.CorruptCheckTime > 0 || cfg.CompactHashCheckTime > 0 {
		compacted := s.store.Compacted()
		s.background.Go(func() { s.newCorruptionMonitor().Run(s.lifetime, compacted) })
	}
	s.background.Go(func() { _ = s.http.Serve(s.mux.HTTPListener()) })
}

func (s *Server) newInterceptor() *call.Interceptor {
	var checkMethod func(string) error
	if s.cfg.Mirror != nil {
		checkMethod = func(method string) error { return mirrorRefusal(s.cfg.Mirror, method) }
	}
	return call.NewInterceptor(&s.Base, call.Config{
		Store:    s.store,
		Claims:   s.claims,
		Refusals: s.refusals,
		Codec:    s.codec,
		Stalls:   s.stalls,
		// The KV service is built later, because it needs the interceptor.
		ServeList: func(ctx context.Context, v admission.Visit, req any, handler grpc.UnaryHandler) (any, error) {
			return s.kv.ServeList(ctx, v, req, handler)
		},
		CheckMethod:      checkMethod,
		Admission:        s.cfg.Admission,
		ElectionTimeout:  s.cfg.ElectionTimeout,
		SlowRequest:      s.cfg.SlowRequest,
		TracerProvider:   s.cfg.TracerProvider,
		TracesPerMillion: s.cfg.TracesPerMillion,
		Routes:           s.cfg.Routes,
		ExtensiveMetrics: s.cfg.ExtensiveMetrics,
		Registerer:       s.cfg.Registerer,
	})
}

func (s *Server) newGRPCServer() *transport.Server {
	var plainHTTP http.Handler
	if !s.cfg.SplitHTTP {
		plainHTTP = http.HandlerFunc(s.serveHTTP)
	}
	return transport.New(transport.Config{
		Credentials:       s.mux,
		HandshakeTimeout:  s.cfg.HandshakeTimeout,
		WriteTimeout:      s.cfg.writeTimeout,
		Codec:             s.codec,
		DecodeNoCopy:      s.codec.UnmarshalNoCopy,
		EncodeShort:       s.codec.AppendShort,
		Tap:               s.interceptor.Tap,
		Unary:             s.interceptor.Unary,
		Stream:            s.interceptor.Stream,
		Memory:            s.memory,
		FlowOf:            func(method string, start []byte) uint64 { return s.claims.FlowOf(grpccodec.PeekKey(method, start)) },
		DecodedBytes:      func(method string, m []byte) int { return len(m) + s.codec.NumOps(method, m)*call.OpBytes },
		ErrNoMemory:       rpctypes.ErrGRPCRequestTooManyRequests,
		Stalled:           s.stalls.Count,
		HTTP:              plainHTTP,
		MaxMessageBytes:   s.cfg.MaxRequestBytes + recvOverhead,
		MaxStreams:        s.cfg.MaxConcurrentStreams,
		KeepaliveMinTime:  s.cfg.KeepaliveMinTime,
		KeepaliveInterval: s.cfg.KeepaliveInterval,
		KeepaliveTimeout:  s.cfg.KeepaliveTimeout,
		Workers:           int(s.cfg.StreamWorkers),
	})
}

// options returns the options of a grpc-go server for connections in memory.
func (s *Server) options(creds credentials.TransportCredentials) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(creds),
		grpc.ForceServerCodecV2(s.codec),
		experimental.BufferPool(&s.codec.Buffers),
		grpc.UnaryInterceptor(s.interceptor.Unary),
		grpc.StreamInterceptor(s.interceptor.Stream),
		grpc.MaxRecvMsgSize(s.cfg.MaxRequestBytes + recvOverhead),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.ConnectionTimeout(s.cfg.HandshakeTimeout),
		grpc.StaticConnWindowSize(connWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: s.cfg.KeepaliveMinTime,
			// kube-apiserver also pings on idle connections.
			PermitWithoutStream: true,
		}),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			Time:    s.cfg.KeepaliveInterval,
			Timeout: s.cfg.KeepaliveTimeout,
		}),
	}
}

// Serve serves gRPC and HTTP on l. It returns nil when the server stops. It may be called for several listeners. For
// TLS, l must be a TLS listener whose configuration comes from [connmux.ServerTLS].
func (s *Server) Serve(l net.Listener) error {
	return s.serveGRPC(s.mux.Listener(l))
}

// ServeOptionalTLS is like Serve, but accepts both plaintext and TLS clients on l. TLS clients are served with
// config.
func (s *Server) ServeOptionalTLS(l net.Listener, config *tls.Config) error {
	return s.serveGRPC(s.mux.OptionalTLSListener(l, config))
}

// ServeHTTPOnly is like Serve, but serves no gRPC. If optionalTLS is not nil, it accepts both plaintext and TLS clients.
//
// REQUIRES: Config.SplitHTTP is set.
func (s *Server) ServeHTTPOnly(l net.Listener, optionalTLS *tls.Config) error {
	// The gRPC server only accepts the connections. The Mux passes them on.
	return s.serveGRPC(s.mux.HTTPOnlyListener(l, optionalTLS))
}

func (s *Server) serveGRPC(l net.Listener) error {
	err := s.grpc.Serve(l)
	if errors.Is(err, grpc.ErrServerStopped) {
		return nil
	}
	return err
}

// ServeOps serves HTTP pages such as /metrics on a metrics listener. It returns nil when the server stops.
func (s *Server) ServeOps(l net.Listener) error {
	err := s.ops.Serve(l)
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// Stop shuts the server down gracefully. It refuses new calls, and closes all watch and keep-alive streams. It waits
// for the other calls to finish, but aborts them when ctx ends.
func (s *Server) Stop(ctx context.Context) {
	s.beginStop()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.grpc.GracefulStop()
		_ = s.http.Shutdown(ctx)
		_ = s.ops.Shutdown(ctx)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
	s.Close()
}

// Close aborts every call and returns when the server has stopped.
func (s *Server) Close() {
	s.beginStop()
	s.grpc.Stop()
	_ = s.http.Close()
	_ = s.ops.Close()
	s.loopback.Close()
	if s.destination != nil {
		s.destination.server.Stop()
	}
	s.background.Wait()
}

func (s *Server) beginStop() {
	s.stopOnce.Do(func() {
		s.health.Shutdown()
		s.endLifetime()
		s.mux.Close()
	})
}

// RecordsChanged updates the server's cached copy of a table. It must be called after each change of the table, and
// does not block.
func (s *Server) RecordsChanged(table string) {
	switch table {
	case alarm.Table:
		s.Alarms.Load()
	case auth.Table:
		s.Users.Invalidate()
	case controlplanes.Table:
		s.reloadGroupQuotas()
	}
}

func (s *Server) reloadGroupQuotas() {
	if err := s.groupQuotas.Reload(); err != nil && !s.IsStopping() {
		s.Log.Error("cannot read the stored quotas of groups; the earlier quotas stay", "error", err)
	}
}

// GroupQuotaBytes returns the quota of a raft group at this moment, or 0 if it has none.
func (s *Server) GroupQuotaBytes(group string) int64 { return s.groupQuotas.QuotaBytes(group) }

// ReloadRecords refreshes the cached alarms, users and quotas. At startup, first register [Server.RecordsChanged] with the
// store. Then call ReloadRecords to pick up any earlier changes.
func (s *Server) ReloadRecords() {
	s.Alarms.Load()
	s.Users.Invalidate()
	s.reloadGroupQuotas()
}

// ProgressWanted requests a progress notification from this member's watches on a resource, such as /registry/pods.
// Each watch sends the notification when it reaches the given revision. ProgressWanted does not block.
func (s *Server) ProgressWanted(root []byte, revision int64) {
	s.resourceWatches.WantProgress(root, revision)
}

// QuotaReached reports whether a NOSPACE alarm is raised. During this alarm, admission control favours deletes and
// compactions, because they free space.
func (s *Server) QuotaReached() bool { return s.Alarms.QuotaReached() }
