package jsonapi

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
)

// Path is the URL prefix of the API. alias is an older prefix that is still accepted.
const (
	Path  = "/v3/"
	alias = "/v3beta/"
)

// jsonGrowth is the assumed maximum ratio of JSON size to protobuf size. Base64 accounts for a ratio of 4/3, and the
// rest is a safety margin.
const jsonGrowth = 2

// errTooLargeJSON means that a JSON request exceeds the server's size limit.
var errTooLargeJSON = errors.New(status.Convert(rpctypes.ErrGRPCRequestTooLarge).Message())

// Config configures a Handler.
type Config struct {
	// Conn is the connection to the gRPC server.
	Conn grpc.ClientConnInterface
	// MaxMessageBytes is the size of the largest protobuf message that the server reads.
	MaxMessageBytes int
	// MaxTotalTxnOps is the number of comparisons and operations beyond which a transaction is not decoded. 0 means no limit.
	MaxTotalTxnOps int
	// NewClaim returns the memory for the messages of a request.
	NewClaim func(*http.Request) Claim
	// IsUploadWanted reports whether to abort a request whose client has paused in a long message for the given time.
	IsUploadWanted func(blocked time.Duration) bool
	// AllowsOrigin reports whether web pages of an origin may open WebSockets.
	AllowsOrigin func(origin string) bool
	// StallTimeout is how long a client may take to read one MiB of a long response, or to send 16 KiB of a long
	// request. It defaults to a minute.
	StallTimeout time.Duration
	// IsMemoryWanted, if set, reports whether to abort a stream, such as a watch, whose client has left a message or a MiB
	// unread for the given time.
	IsMemoryWanted func(blocked time.Duration) bool
	Logger         *slog.Logger
}

// A Handler serves the etcd API as JSON under /v3/.
type Handler struct {
	cfg      Config
	lifetime context.Context //nolint:containedctx // It is the server's.
	// handler returns the result of [Handler.build], which runs on the first request.
	handler func() (http.Handler, error)
}

// New returns a Handler. Its WebSockets are closed when lifetime is done.
func New(lifetime context.Context, cfg Config) *Handler {
	cfg.StallTimeout = cmp.Or(cfg.StallTimeout, defaultStallTimeout)
	h := &Handler{cfg: cfg, lifetime: lifetime}
	h.handler = sync.OnceValues(h.build)
	return h
}

// ResolveAlias rewrites the URL prefix /v3beta/ to /v3/.
func ResolveAlias(r *http.Request) {
	if rest, ok := strings.CutPrefix(r.URL.Path, alias); ok {
		r.URL.Path = Path + rest
	}
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	handler, err := h.handler()
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	handler.ServeHTTP(w, r)
}

func (h *Handler) build() (http.Handler, error) {
	mux := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, newMarshaler()),
		runtime.WithErrorHandler(func(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
			runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, r, causeOf(ctx, err))
		}),
		runtime.WithStreamErrorHandler(func(ctx context.Context, err error) *status.Status { return status.Convert(causeOf(ctx, err)) }),
	)
	conn := h.cfg.Conn
	for _, err := range []error{
		gw.RegisterKVHandlerClient(h.lifetime, mux, pb.NewKVClient(conn)),
		gw.RegisterWatchHandlerClient(h.lifetime, mux, pb.NewWatchClient(conn)),
		gw.RegisterLeaseHandlerClient(h.lifetime, mux, pb.NewLeaseClient(conn)),
		gw.RegisterClusterHandlerClient(h.lifetime, mux, pb.NewClusterClient(conn)),
		gw.RegisterMaintenanceHandlerClient(h.lifetime, mux, pb.NewMaintenanceClient(conn)),
		gw.RegisterAuthHandlerClient(h.lifetime, mux, pb.NewAuthClient(conn)),
		lockpb.RegisterLockHandlerClient(h.lifetime, mux, lockpb.NewLockClient(conn)),
		electionpb.RegisterElectionHandlerClient(h.lifetime, mux, electionpb.NewElectionClient(conn)),
	} {
		if err != nil {
			return nil, err
		}
	}
	limit := jsonGrowth * int64(h.cfg.MaxMessageBytes)
	return h.webSockets(limit, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, fail := context.WithCancelCause(r.Context())
		b := h.newBody(ctx, fail, w, r)
		// The goroutine that reads a stream may outlive the handler. Once ctx has ended, it takes nothing more.
		defer b.claim.Release()
		defer b.evictor.end()
		defer fail(nil)
		r = r.WithContext(ctx) // This also copies r. net/http still needs the original r.Body.
		r.Body = b
		mux.ServeHTTP(w, r)
	})), nil
}

// errStalled ends a request whose client has stopped in the middle of a long message.
var errStalled = status.Error(codes.Unavailable, "pebbledash: the client has stopped sending or is slow; try again")

func (h *Handler) newBody(ctx context.Context, fail context.CancelCauseFunc, w http.ResponseWriter, r *http.Request) *body {
	b := &body{
		ReadCloser: r.Body, ctx: ctx, fail: fail, claim: h.cfg.NewClaim(r),
		maxBytes: jsonGrowth * h.cfg.MaxMessageBytes, length: r.ContentLength, isStream: streamsRequests(r),
	}
	if r.URL.Path == Path+"kv/txn" && h.cfg.MaxTotalTxnOps > 0 {
		b.maxObjects = 1 + 2*h.cfg.MaxTotalTxnOps // An operation is an object within another.
	}
	b.evictor = &evictor{
		isWanted: func(blocked time.Duration) bool {
			return ctx.Err() == nil && (blocked >= h.cfg.StallTimeout || h.cfg.IsUploadWanted(blocked))
		},
		setDeadline: func(deadline time.Time) error {
			fail(errStalled)
			return http.NewResponseController(w).SetReadDeadline(deadline)
		},
	}
	return b
}

// causeOf returns the status with which a body has ended the request of ctx, or else err.
func causeOf(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil && status.Code(cause) != codes.Unknown {
		return cause
	}
	return err
}

// streamsRequests reports whether r calls a method that takes a stream of requests.
func streamsRequests(r *http.Request) bool {
	return r.URL.Path == Path+"watch" || r.URL.Path == Path+"lease/keepalive"
}
