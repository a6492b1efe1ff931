package gateway

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
)

const (
	// minProgressInterval is the lowest allowed value of Config.WatchProgressInterval.
	minProgressInterval = 100 * time.Millisecond
	// maxWatchRequests limits the requests of a stream that are received but not yet handled. If a client keeps
	// sending requests and does not read the answers, the server stops receiving at this limit.
	maxWatchRequests = 16
	// maxEndedIDs limits the size of watchStream.ended, the set of watches that the server has ended but the
	// client has not cancelled.
	maxEndedIDs = 1 << 16

	// autoWatchID in a request asks the server to choose an ID. noWatchID marks a response that concerns
	// either no watch or all watches of the stream.
	autoWatchID = 0
	noWatchID   = -1
)

// These are etcd's reasons for refusing a watch. They have no error code.
const (
	reasonEmptyRange  = "mvcc: watcher range is empty"
	reasonDuplicateID = "mvcc: duplicate watch ID provided on the WatchStream"
)

// watchServer serves etcd's Watch service (see [9] in doc.go). It creates a watcher in gateway/watchcache for each
// watch, and turns the watchers' deliveries into responses. The cache decides which events a watch gets, and when.
type watchServer struct {
	*Server
	pb.UnsafeWatchServer
	interval                  time.Duration
	receiveFailed, sendFailed prometheus.Counter
	// largeResponse is a semaphore of size one. Its holder may assemble a response in memory without measuring
	// it first. measuredBytes limits the total size of all other assembled responses (watch_large.go).
	largeResponse chan struct{}
	measuredBytes *semaphore.Weighted

	// mu guards streams, which are woken when the server or the hub stops. No other lock is taken while it
	// is held.
	mu      sync.Mutex
	streams map[*watchStream]struct{}
}

func newWatchServer(s *Server) pb.WatchServer {
	if s.cfg.Hub == nil {
		return pb.UnimplementedWatchServer{}
	}
	ws := &watchServer{
		Server: s, interval: s.cfg.WatchProgressInterval, streams: map[*watchStream]struct{}{},
		largeResponse: make(chan struct{}, 1), measuredBytes: semaphore.NewWeighted(int64(s.cfg.MaxWatchResponseBytes)),
	}
	if ws.interval < minProgressInterval {
		s.log.Warn("the progress notification interval is too short; using the minimum",
			slog.Duration("interval", ws.interval), slog.Duration("minimum", minProgressInterval))
		ws.interval = minProgressInterval
	}
	// LeaseKeepAlive shares this counter, so it may be registered already.
	failures := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "etcd", Subsystem: "network", Name: "server_stream_failures_total",
		Help: "The total number of stream failures from the local server.",
	}, []string{"Type", "API"})
	if err := s.cfg.Registerer.Register(failures); err != nil {
		var registered prometheus.AlreadyRegisteredError
		if errors.As(err, &registered) {
			failures, _ = registered.ExistingCollector.(*prometheus.CounterVec)
		}
	}
	ws.receiveFailed = failures.WithLabelValues("receive", "watch")
	ws.sendFailed = failures.WithLabelValues("send", "watch")
	s.background.Go(ws.wakeOnStop)
	return ws
}

// wakeOnStop wakes every stream when the server or the hub stops, so that streams need not select on those
// channels.
func (s *watchServer) wakeOnStop() {
	select {
	case <-s.stopping:
	case <-s.cfg.Hub.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for ws := range s.streams {
		ws.wake()
	}
}

func (s *watchServer) add(ws *watchStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams[ws] = struct{}{}
}

func (s *watchServer) remove(ws *watchStream) {
	for w := range ws.notified {
		s.resourceWatches.remove(w)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.streams, ws)
}

// watchRPC is the server's end of a Watch call.
type watchRPC = grpc.BidiStreamingServer[pb.WatchRequest, pb.WatchResponse]

// Watch serves one stream. It starts a second goroutine for receiving only if the transport cannot signal incoming
// requests. If the client stops reading, Watch blocks without buffering events, and its watchers catch up later.
func (s *watchServer) Watch(rpc watchRPC) error {
	ws := &watchStream{
		server:   s,
		rpc:      rpc,
		events:   s.cfg.Hub.NewStream(),
		watches:  map[int64]*watch{},
		ended:    map[int64]struct{}{},
		notified: map[*watch]struct{}{},
	}
	defer ws.events.Close()
	ws.woken.Store(true) // Make the first turn check whether the server has already stopped.
	s.add(ws)
	defer s.remove(ws)
	defer context.AfterFunc(rpc.Context(), ws.wake)()
	ws.connect()
	err := ws.serve(rpc.Context())
	if ws.ticker != nil {
		ws.ticker.Stop()
	}
	if errors.Is(err, context.Canceled) {
		return rpctypes.ErrGRPCWatchCanceled
	}
	return err
}
