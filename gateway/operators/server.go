package operators

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/status"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/registry/rest"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Source is the part of *member.Member that the API uses.
type Source interface {
	Status() member.Status
	Members() []member.Info
	IsConnected(id uint64) bool
	Groups() []member.GroupStatus
	Compacted() int64
	EachVersion(ctx context.Context, fn func(*mvcc.Version) error) error
	Versions(ctx context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error) error
}

// Config configures a Server. All fields are required unless noted.
type Config struct {
	Source Source
	// AcquireHistorySlot waits for a turn to read the history. The caller must call the returned function when it has
	// finished reading.
	AcquireHistorySlot func(context.Context) (done func(), err error)
	// ValueTurns is the queue of the requests for versions of objects; see gateway.Server.NewValueQueue.
	ValueTurns *turn.Queue
	// SearchTurns is the queue of searches; see gateway.Server.SearchQueue.
	SearchTurns *turn.Queue
	// Registerer gets the metrics of the other queues. It may be nil.
	Registerer prometheus.Registerer
	// Authors is a function that finds the Kubernetes users who may have made a change. It may be nil.
	Authors historyclient.AuthorsFunc
	// Search is the function that finds current objects. It is implemented by search.Searcher.Find.
	Search gateway.SearchFunc
	// Caller is the function that authenticates a request. It is implemented by gateway.Server.Caller.
	Caller func(*http.Request) (gateway.Caller, error)
	// Verify checks the client certificate of a direct request, which is one that bypasses kube-apiserver.
	Verify func(*http.Request) error
	// CheckHost reports whether a request uses TLS or names an allowed host. If not, it writes an error response.
	CheckHost func(http.ResponseWriter, *http.Request) bool
	// CheckComplete returns an error while the member must show no keys; see gateway.Server.CheckComplete. It may be nil.
	CheckComplete func() error
	Routes        *route.Table
	Planes        *route.Planes
	// PlaneUsage returns the size and the load of each control plane.
	PlaneUsage func() []controlplanes.Usage
	// Kubeconfig is the optional path of a kubeconfig file for reaching kube-apiserver. If it is set, users can also
	// call this API through kube-apiserver, which then decides their permissions.
	Kubeconfig string
	Logger     *slog.Logger
	Clock      clock.Clock
}

// Server serves the API.
type Server struct {
	direct      directAuthenticator
	connections *entrance.HTTPLimiter
	http        *http.Server
	api         http.Handler
	pages       *http.ServeMux
	counter     *counter
	// ctx is canceled by Stop.
	ctx  context.Context //nolint:containedctx // The server's life.
	stop context.CancelFunc
}

const (
	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	headerBytes   = 64 << 10
)

// New returns a Server. The caller must call Stop, even if it never calls Serve.
func New(cfg Config) (*Server, error) {
	s := &Server{direct: directAuthenticator{&cfg}}
	s.ctx, s.stop = context.WithCancel(context.Background())
	if err := s.build(&cfg); err != nil {
		s.stop()
		return nil, fmt.Errorf("operators: %w", err)
	}
	s.pages = http.NewServeMux()
	s.pages.Handle("/", s.api)
	s.http = &http.Server{
		Handler: s.direct.refuseForeignPages(s.pages), ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: headerBytes,
		// Only the size limits headers: kube-apiserver sends one for each of a user's groups.
		MaxHeaderValueCount: headerBytes,

		BaseContext: func(net.Listener) context.Context { return s.ctx },
		ErrorLog:    slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug),
	}
	s.connections = entrance.LimitHTTP(s.http)
	return s, nil
}

func (s *Server) build(cfg *Config) error {
	g := &gate{s.direct, readOnly(nil)}
	chooser := &planeChooser{planes: cfg.Planes, source: cfg.Source}
	versionAuth := &versionAuthorizer{chooser: chooser}
	if cfg.Kubeconfig != "" {
		k, err := delegate(s.ctx, cfg.Kubeconfig, chooser, cfg.Logger)
		if err != nil {
			return err
		}
		g = &gate{union.New(k.authenticator, s.direct), readOnly(k.authorizer)}
		versionAuth.kube = k.authorizer
	}
	s.counter = &counter{lifetime: s.ctx, source: cfg.Source, routes: cfg.Routes, planes: cfg.Planes, chooser: chooser, clock: cfg.Clock}
	rt, err := newRouter(s.ctx, storages(cfg, g, versionAuth, s.counter))
	if err != nil {
		return err
	}
	s.api = withRecovery(s.direct.withLogin(withFilters(rt, g, cfg, rt.codecs)), cfg.Logger)
	return nil
}

func storages(cfg *Config, g *gate, versionAuth *versionAuthorizer, count *counter) map[string]rest.Storage {
	// Start at the current time, so that resource versions keep growing across restarts.
	first := uint64(cfg.Clock.Now().UnixMilli())
	all := map[string]rest.Storage{}
	loadCounts := func(ctx context.Context) ([]object, error) {
		return whileComplete(cfg, func() ([]object, error) { return count.load(ctx) })
	}
	for _, s := range []*storage{
		{kind: clusterMembers(), collection: newCollection(first, memberLoader(cfg.Source))},
		{kind: controlPlanes(), collection: newCollection(first, planeLoader(cfg)), visible: mayReadPlane},
		{kind: raftGroups(), collection: newCollection(first, groupLoader(cfg.Source))},
		{kind: storedResources(), collection: newCollection(first, loadCounts), visible: count.mayRead},
	} {
		s.clock = cfg.Clock
		s.gate = g
		s.log = cfg.Logger
		all[s.plural] = s
	}
	v := &versions{kind: objectVersions(cfg.Clock.Now), cfg: cfg, authorizer: versionAuth}
	all[v.plural] = v
	return all
}

// whileComplete returns the result of read, unless the member lacks a part of its keys before or after it.
func whileComplete[T any](cfg *Config, read func() (T, error)) (result T, err error) {
	if cfg.CheckComplete == nil {
		return read()
	}
	refusal := cfg.CheckComplete()
	if refusal == nil {
		result, err = read()
		refusal = cfg.CheckComplete()
	}
	if refusal != nil {
		var none T
		return none, apierrors.NewServiceUnavailable(status.Convert(refusal).Message())
	}
	return result, err
}

// API returns the API's handler, for calls within the process.
func (s *Server) API() http.Handler { return s.api }

// Caller authenticates a request that does not come through kube-apiserver. It applies the same checks as the
// operators' API.
func (s *Server) Caller(r *http.Request) (gateway.Caller, error) { return s.direct.identify(r) }

// Connections returns the number of open connections.
func (s *Server) Connections() int { return s.connections.NumOpen() }

// Handle serves path with the given handler, on the same listeners as the API. The handler must authenticate its own
// requests.
//
// REQUIRES: Serve has not been called.
func (s *Server) Handle(path string, pages http.Handler) { s.pages.Handle(path, pages) }

// Serve serves a listener until Stop is called. It may be called for several listeners, including TLS listeners.
func (s *Server) Serve(l net.Listener) error {
	if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("operators: %w", err)
	}
	return nil
}

// Stop cancels all requests, including watches, and waits for their handlers to return. If ctx is done first, Stop
// closes the connections.
func (s *Server) Stop(ctx context.Context) {
	s.stop()
	if s.http.Shutdown(ctx) != nil {
		_ = s.http.Close()
	}
}
