package watchsvc

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

const (
	// maxWatchRequests is how many unhandled requests a stream buffers.
	maxWatchRequests = 16
	// maxEndedIDs limits how many watch IDs a stream keeps reserved. When the server ends a watch, the ID stays
	// reserved until the client sends a cancel request, which might never come.
	maxEndedIDs = 1 << 16
)

// Store is the part of gateway.Store that the Server uses.
type Store interface {
	Revision() int64
	Compacted() int64
	AwaitCompacted(ctx context.Context, revision int64) error
}

// Config configures a Server. All fields are required.
type Config struct {
	Store Store
	// Hub has the events.
	Hub *watchcache.Hub
	// Resources learns of the watches that cover a whole resource.
	Resources *ResourceWatches
	// Memory is the memory for requests.
	Memory *memory.Budget
	// FlowOf returns the flow with which a watch of the key shares Memory. It may be nil.
	FlowOf func(key []byte) uint64
	// Stalls ends the streams whose clients have stopped reading.
	Stalls *stall.Monitor
	// Codec is the codec of the gRPC servers.
	Codec *grpccodec.Codec
	// OnRefusal is called when a stream or a watch is refused because of a limit.
	OnRefusal func(reason string, detail slog.Attr)

	// ProgressInterval is the interval between progress notifications on an idle watch that asks for them.
	ProgressInterval time.Duration
	// FragmentBytes is the size at which a response is split, if its watch accepts fragments.
	FragmentBytes int
	// MaxResponseBytes limits the size of a response that carries one very large revision.
	MaxResponseBytes int

	// ReceiveFailures counts the streams that could not receive a request.
	ReceiveFailures prometheus.Counter
	// SendFailures counts the streams that could not send a response.
	SendFailures prometheus.Counter
	// LargeBytes measures the responses for very large revisions that are in memory.
	LargeBytes prometheus.Gauge
}

// Server serves etcd's Watch service with events from gateway/watchcache.
type Server struct {
	*service.Base
	pb.UnsafeWatchServer
	cfg             Config
	progressStreams progressStreams
	// compactedAtStart is the store's compacted revision at the time of New.
	compactedAtStart int64
	// stopped is cancelled when the server or the hub stops. It wakes every stream, so that streams need not select on
	// the stop channels.
	stopped context.Context //nolint:containedctx // It is the server's.
	// stop cancels stopped.
	stop context.CancelFunc

	// unmeasuredSlot is a semaphore that lets one stream at a time build a large response in memory without first
	// computing its size. Meanwhile, other streams use a slower method that limits their memory use (see
	// large.go).
	unmeasuredSlot chan struct{}
	// streamCopies is the sum of watchStream.copies over all streams.
	streamCopies atomic.Int64
	shares       shares
	paused       pausedStreams
	// pressureMatters wakes followPressure. It has a buffer of one.
	pressureMatters chan struct{}
}

// New returns a Server whose streams end with lifetime. The caller must call Run.
//
// REQUIRES: base.Stopping is lifetime.Done().
func New(lifetime context.Context, base *service.Base, cfg Config) *Server {
	s := &Server{Base: base, cfg: cfg, compactedAtStart: cfg.Store.Compacted(), unmeasuredSlot: make(chan struct{}, 1)}
	s.pressureMatters = make(chan struct{}, 1)
	s.shares.budget = cfg.Memory
	s.shares.onExcess = s.wakePressureLoop
	s.stopped, s.stop = context.WithCancel(lifetime)
	return s
}

// Run follows the store's compactions and the pressure on the memory. When the server or the hub stops, it tells the
// streams to end, and returns.
func (s *Server) Run() {
	var following sync.WaitGroup
	following.Go(s.followPressure)
	following.Go(s.followCompactions)
	select {
	case <-s.Stopping:
	case <-s.cfg.Hub.Done():
	}
	s.stop()
	following.Wait()
}

// watchRPC is the server's end of a Watch call.
type watchRPC = grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]

// Watch serves one stream. If the client stops reading, its watches pause instead of buffering events, and catch up
// later.
//
// REQUIRES: with gateway/internal/transport, the interceptor passes an [InterceptedStream].
func (s *Server) Watch(rpc watchRPC) error {
	ctx, cancel := context.WithCancelCause(rpc.Context())
	defer cancel(nil)
	share := s.shares.open(ctx, streamBytes(ctx), func() { cancel(errDisplaced) })
	if share == nil {
		s.cfg.OnRefusal("too many watch streams", slog.String("client", clientOf(ctx).name))
		return errTooManyStreams
	}
	defer share.close()
	ws := &watchStream{
		server:          s,
		rpc:             rpc,
		ctx:             ctx,
		share:           share,
		events:          s.cfg.Hub.NewStream(),
		watches:         map[int64]*watch{},
		endedIDs:        map[int64]struct{}{},
		progressWatches: map[*watch]struct{}{},
	}
	defer ws.events.Close()
	ws.openClaim(ctx)
	defer ws.closeClaim()
	ws.events.GateStoreReads(ws.mayReadStore)
	defer s.paused.remove(ws)
	defer ws.stopAwaitingUsers()
	// Make ws.serve check right away whether the server has already stopped.
	ws.woken.Store(true)
	defer func() {
		for w := range ws.progressWatches {
			s.cfg.Resources.remove(w)
		}
		s.progressStreams.remove(ws)
	}()
	defer context.AfterFunc(s.stopped, ws.wake)()
	defer context.AfterFunc(ctx, ws.wake)()
	ws.initTransport()
	err := ws.serve(ctx)
	if ws.ticker != nil {
		ws.ticker.Stop()
	}
	isDisplaced := errors.Is(context.Cause(ctx), errDisplaced)
	if isDisplaced || stall.IsStall(err) {
		transport.DropUnsent(ws.ctx) // The claim that counts the unread messages is about to end.
	}
	if isDisplaced {
		s.cfg.OnRefusal("ended a watch stream of the client that has the most", slog.String("client", clientOf(ctx).name))
		return errDisplaced
	}
	if errors.Is(err, context.Canceled) {
		return rpctypes.ErrGRPCWatchCanceled
	}
	return err
}
