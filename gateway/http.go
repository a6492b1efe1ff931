package gateway

import (
	"context"
	"crypto/x509"
	"errors"
	"math"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/serving/health"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/gateway/serving/jsonapi"
	"github.com/pebbledash/pebbledash/gateway/serving/pages"
	"github.com/pebbledash/pebbledash/gateway/serving/scrape"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// initHTTP builds two HTTP servers: one for the client ports, and one for the metrics listeners.
func (s *Server) initHTTP() {
	cfg := &s.cfg
	s.access = httpaccess.New(httpaccess.Config{
		Origins: cfg.CORSOrigins, Hosts: cfg.HostWhitelist, OwnHosts: cfg.OwnHosts, Logger: s.Log, Clock: s.Clock,
	})
	checker := health.New(probeTarget{s}, cfg.Registerer, s.Log)
	etcd := pages.Etcd{
		ServerVersion: service.ServerVersion, ClusterVersion: service.ClusterVersion, StorageVersion: service.StorageVersion,
		Metrics:   promhttp.InstrumentMetricHandler(cfg.Registerer, scrape.NewHandler(cfg.Gatherer)),
		Status:    s.store.Status,
		Profiling: cfg.Profiling,
	}

	// The client ports serve the same HTTP endpoints as etcd's, such as /version and /metrics.
	s.clientPages = pages.NewMux(etcd)
	checker.Install(s.clientPages)
	if !cfg.DisableJSON {
		s.clientPages.Handle(jsonapi.Path, s.claims.ClaimJSON(jsonapi.New(s.lifetime, jsonapi.Config{
			Conn: call.JSONConn{ClientConnInterface: s.loopback.Untrusted()}, MaxMessageBytes: cfg.MaxRequestBytes + recvOverhead,
			AllowsOrigin: s.access.AllowsOrigin, Logger: s.Log, IsMemoryWanted: s.isMemoryWanted,
			MaxTotalTxnOps: s.codec.MaxTotalTxnOps, IsUploadWanted: s.isUploadWanted,
			NewClaim: func(r *http.Request) jsonapi.Claim { return s.claims.NewJSONBody(r) },
		})))
	}
	s.http = pages.NewServer(http.HandlerFunc(s.serveHTTP))
	s.http.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: int(min(cfg.MaxConcurrentStreams, math.MaxInt32))}

	// Set up the pages for --listen-metrics-urls. Unlike the client ports, the metrics ports serve no JSON API. They do
	// serve /healthz, and their /readyz runs extra checks of the store.
	s.opsPages = pages.NewMux(etcd)
	checker.Install(s.opsPages, s.storeChecks()...)
	checker.InstallHealthz(s.opsPages)
	if cfg.Admission != nil {
		s.opsPages.Handle("/debug/flowcontrol/", cfg.Admission.Handler())
	}
	s.ops = pages.NewServer(http.HandlerFunc(s.serveOps))
	connections := entrance.LimitHTTP(s.ops)
	promauto.With(cfg.Registerer).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_gateway_metrics_connections", Help: "Number of open connections to --listen-metrics-urls.",
	}, func() float64 { return float64(connections.NumOpen()) })
}

// isMemoryWanted implements jsonapi.Config.IsMemoryWanted.
func (s *Server) isMemoryWanted(blocked time.Duration) bool {
	return s.memory.Pressure() == memory.PressureCritical || (blocked >= s.stalls.EvictAfter && s.memory.HasWaiters())
}

// isUploadWanted implements jsonapi.Config.IsUploadWanted.
func (s *Server) isUploadWanted(blocked time.Duration) bool {
	return blocked >= s.stalls.EvictAfter && (s.memory.HasWaitingUploads() || s.memory.IsContended())
}

// Ops returns the HTTP mux for --listen-metrics-urls. Pages may be added to it until ServeOps is called.
func (s *Server) Ops() *pages.Mux { return s.opsPages }

// CheckHost reports whether the operators' listener may serve a request for its host name. If not, CheckHost writes an
// error response.
func (s *Server) CheckHost(w http.ResponseWriter, r *http.Request) bool {
	// With users, DNS rebinding gains nothing: the browser has no password for the page's host name.
	return s.access.CheckHost(w, r) && (s.Users.Current().Enabled() || s.access.CheckRebinding(w, r))
}

// serveOps serves the requests of the metrics listeners.
func (s *Server) serveOps(w http.ResponseWriter, r *http.Request) {
	defer s.logHTTPPanic(r)
	if !s.access.CheckPage(w, r) {
		return
	}
	// etcd serves these pages only to its clients. A metrics URL is often open to more callers.
	if r.URL.Path == "/debug/vars" || strings.HasPrefix(r.URL.Path, "/debug/pprof/") {
		if !s.maySeeProcess(r) {
			http.Error(w, "pebbledash: only clients may see this page; ask for it at a client URL", http.StatusForbidden)
			return
		}
		if !s.access.CheckHost(w, r) {
			return
		}
	}
	s.opsPages.ServeHTTP(w, r)
}

// maySeeProcess reports whether a caller of a metrics listener has a certificate, or is local and needs none.
func (s *Server) maySeeProcess(r *http.Request) bool {
	if s.cfg.HasClientCA {
		return r.TLS != nil
	}
	_, isUnix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // The zero value is not a loopback address.
	return isUnix || from.Addr().IsLoopback()
}

// logHTTPPanic logs a handler's panic, and aborts the response. Call it with defer.
func (s *Server) logHTTPPanic(r *http.Request) {
	if p := recover(); p != nil {
		if err, _ := p.(error); !errors.Is(err, http.ErrAbortHandler) {
			_ = s.PanicError(r.URL.Path, p)
		}
		panic(http.ErrAbortHandler)
	}
}

// serveHTTP serves the HTTP requests of the client ports.
func (s *Server) serveHTTP(w http.ResponseWriter, r *http.Request) {
	defer s.logHTTPPanic(r)
	jsonapi.ResolveAlias(r)
	if !s.access.CheckHost(w, r) {
		return
	}
	if s.cfg.JSONNeedsTLS && r.TLS == nil && !s.cfg.DisableJSON && strings.HasPrefix(r.URL.Path, jsonapi.Path) {
		http.Error(w, "pebbledash: clients need a certificate, so the JSON API needs TLS; use an https URL in --listen-client-http-urls",
			http.StatusForbidden)
		return
	}
	if s.ignoresCommonName(r) {
		http.Error(w, "CommonName of client sending a request against gateway will be ignored and not used as expected", http.StatusBadRequest)
		return
	}
	if s.access.CheckOrigin(w, r) {
		s.clientPages.ServeHTTP(w, r)
	}
}

// ignoresCommonName reports whether r is a JSON request whose client certificate has a common name. Over gRPC that name
// would identify the user, but the JSON API ignores it.
func (s *Server) ignoresCommonName(r *http.Request) bool {
	if r.TLS == nil || !s.cfg.ClientCertAuth || s.cfg.DisableJSON || !strings.HasPrefix(r.URL.Path, jsonapi.Path) || !s.Users.Current().Enabled() {
		return false
	}
	return slices.ContainsFunc(r.TLS.VerifiedChains, func(chain []*x509.Certificate) bool {
		return len(chain) > 0 && chain[0].Subject.CommonName != ""
	})
}

// storeChecks returns the store's own readiness checks.
func (s *Server) storeChecks() (checks []health.Check) {
	for _, c := range s.store.Checks() {
		checks = append(checks, health.Check{Name: c.Name, Run: c.Run})
	}
	if s.cfg.Mirror != nil {
		checks = append(checks, health.Check{Name: "mirror_in_step", Run: s.checkMirrorInStep})
	}
	return checks
}

// healthKey is the key that a health probe reads. The key need not exist.
var healthKey = []byte("health")

// probeTarget implements health.Member.
type probeTarget struct{ *Server }

func (p probeTarget) Alive() error { return rpcerr.ToGRPC(p.store.Alive(healthKey)) }

func (p probeTarget) HasLeader() bool { return p.store.Leader() != 0 }

func (p probeTarget) IsLearner() bool { return p.store.Status().IsLearner }

func (p probeTarget) Alarms() (names []string) {
	for _, a := range p.Base.Alarms.Current.Load().Members() {
		names = append(names, a.Alarm.String())
	}
	return names
}

func (p probeTarget) Read(ctx context.Context, serializable bool) error {
	if p.IsStopping() {
		return errors.New("the member is stopping")
	}
	if p.cfg.Serving != nil {
		select {
		case <-p.cfg.Serving:
		default:
			return errors.New("the member is not serving clients yet")
		}
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.RequestTimeout)
	defer cancel()
	_, err := p.store.Read(ctx, &evaluate.Range{Key: healthKey, Limit: 1, KeysOnly: true}, serializable, evaluate.TableVersion{})
	return rpcerr.ToGRPC(err)
}
