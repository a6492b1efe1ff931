package gateway

import (
	"context"
	"errors"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

const (
	// maxWatchRequests is how many unhandled requests a stream buffers.
	maxWatchRequests = 16
	// maxEndedIDs limits how many watch IDs a stream keeps reserved. When the server ends a watch, the ID stays
	// reserved until the client sends a cancel request, which might never come.
	maxEndedIDs = 1 << 16

	// autoWatchID is the watch ID that a client sends to let the server choose the ID.
	autoWatchID = 0
	// noWatchID marks a response that is not for one particular watch.
	noWatchID = -1
)

// These are etcd's reasons for refusing a watch. They have no error code.
const (
	reasonEmptyRange  = "mvcc: watcher range is empty"
	reasonDuplicateID = "mvcc: duplicate watch ID provided on the WatchStream"
)

// watchServer serves etcd's Watch service with events from gateway/watchcache.
type watchServer struct {
	*serviceBase
	pb.UnsafeWatchServer
	resourceWatches *resourceWatches
	progressStreams progressStreams
	stalls          *stall.Monitor
	codec           *grpccodec.Codec
	metrics         *serverMetrics
	// stopped is cancelled when the server or the hub stops. It wakes every stream, so that streams need not select on
	// the stop channels.
	stopped context.Context //nolint:containedctx // It is the server's.

	// unmeasuredSlot is a semaphore that lets one stream at a time build a large response in memory without first
	// computing its size. Meanwhile, other streams use a slower method that limits their memory use (see
	// watch_large.go).
	unmeasuredSlot chan struct{}
	// streamCopies is the sum of watchStream.copies over all streams.
	streamCopies atomic.Int64
}

// watchRPC is the server's end of a Watch call.
type watchRPC = grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]

// Watch serves one stream. If the client stops reading, its watches pause instead of buffering events, and catch up
// later.
func (s *watchServer) Watch(rpc watchRPC) error {
	ws := &watchStream{
		server:          s,
		rpc:             rpc,
		events:          s.cfg.Hub.NewStream(),
		watches:         map[int64]*watch{},
		endedIDs:        map[int64]struct{}{},
		progressWatches: map[*watch]struct{}{},
	}
	defer ws.events.Close()
	if err := ws.openClaim(rpc.Context()); err != nil {
		return err
	}
	defer ws.closeClaim()
	// Make ws.serve check right away whether the server has already stopped.
	ws.woken.Store(true)
	defer func() {
		for w := range ws.progressWatches {
			s.resourceWatches.remove(w)
		}
		s.progressStreams.remove(ws)
	}()
	defer context.AfterFunc(s.stopped, ws.wake)()
	defer context.AfterFunc(rpc.Context(), ws.wake)()
	ws.initTransport()
	err := ws.serve(rpc.Context())
	if ws.ticker != nil {
		ws.ticker.Stop()
	}
	if errors.Is(err, context.Canceled) {
		return rpctypes.ErrGRPCWatchCanceled
	}
	return err
}

// watch holds the state of one watch. A stream can carry many watches.
type watch struct {
	id       int64
	watcher  *watchcache.Watcher
	prevKV   bool
	fragment bool
	// quiet is set if no events were sent since the last tick of the progress ticker.
	quiet    bool
	progress watchProgress
}
