package gateway

import (
	"context"
	"fmt"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

// These tests are about the Watch service as a part of the Server. Its own tests are in watchsvc.

// watchStore is a fake store that publishes revisions to a hub.
type watchStore struct {
	*fakeStore
	hub      *watchcache.Hub
	revision atomic.Int64
	// compactions delivers each compacted revision.
	compactions chan int64
}

// put sets the keys to value, at one revision.
func (s *watchStore) put(value []byte, keys ...string) {
	revision := s.revision.Load() + 1
	var events []*mvccpb.Event
	for _, key := range keys {
		kv := &mvccpb.KeyValue{Key: []byte(key), Value: value, CreateRevision: revision, ModRevision: revision, Version: 1}
		events = append(events, &mvccpb.Event{Kv: kv})
	}
	s.revision.Store(revision)
	s.hub.Publish(events, revision)
}

func (s *watchStore) Revision() int64 { return s.revision.Load() }
func (s *watchStore) Closed() int64   { return s.revision.Load() }

func (s *watchStore) AwaitCompacted(ctx context.Context, _ int64) error {
	select {
	case revision := <-s.compactions:
		s.compacted.Store(revision)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// watchRig is a server backed by a watchStore at revision 1, together with one Watch stream to that server.
type watchRig struct {
	*testing.T
	store  *watchStore
	server *Server
	addr   string
	stream pb.Watch_WatchClient
}

// watchRevisionBytes is the size beyond which a watchRig treats a revision as very large.
const watchRevisionBytes = 1 << 20

func serveWatch(t *testing.T, cfg Config) *watchRig {
	t.Helper()
	cfg.Hub = watchcache.NewHub(watchcache.Config{MaxRevisionBytes: watchRevisionBytes})
	store := &watchStore{fakeStore: newFakeStore(), hub: cfg.Hub, compactions: make(chan int64)}
	store.revision.Store(1)
	cfg.Hub.Start(store, 1)
	t.Cleanup(cfg.Hub.Close)
	s, addr := serve(t, cfg, store)
	stream, err := pb.NewWatchClient(dial(t, addr)).Watch(testContext(t))
	require.NoError(t, err)
	return &watchRig{t, store, s, addr, stream}
}

func (w *watchRig) send(r *pb.WatchCreateRequest) {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
}

func (w *watchRig) next() *pb.WatchResponse {
	w.Helper()
	r, err := w.stream.Recv()
	require.NoError(w, err)
	return r
}

// create starts a watch, and receives its confirmation.
func (w *watchRig) create(r *pb.WatchCreateRequest) {
	w.Helper()
	w.send(r)
	require.True(w, w.next().Created)
}

func (w *watchRig) expectProgress(revision int64) {
	w.Helper()
	r := w.next()
	require.False(w, r.Created || r.Canceled)
	require.Empty(w, r.Events)
	require.Equal(w, revision, r.Header.Revision)
}

// A client that sends many requests and then half-closes the stream still gets events. All messages are counted.
func TestWatchHalfClosed(t *testing.T) {
	w := serveWatch(t, Config{})
	const watches = 40 // This is more than a stream buffers.
	for i := range watches {
		w.send(&pb.WatchCreateRequest{Key: fmt.Append(nil, i)})
	}
	for i := range watches {
		require.EqualValues(t, i, w.next().WatchId)
	}
	// A stream needs no extra goroutine to receive the watch requests.
	var goroutines strings.Builder
	require.NoError(t, pprof.Lookup("goroutine").WriteTo(&goroutines, 1))
	require.NotContains(t, goroutines.String(), "(*watchStream).receive")
	require.NoError(t, w.stream.CloseSend())
	w.store.put(nil, "0")
	require.Len(t, w.next().Events, 1)
	require.InDelta(t, watches, sumOfMetric(t, w.server.cfg.Gatherer, "grpc_server_msg_received_total", "Watch"), 0)
}

func TestStopEndsWatch(t *testing.T) {
	w := serveWatch(t, Config{})
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	go w.server.Stop(t.Context())
	_, err := w.stream.Recv()
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
}

// The loss of the leader ends only a watch that requires one.
func TestWatchWithoutLeader(t *testing.T) {
	c := clock.NewManual(time.Unix(0, 0))
	w := serveWatch(t, Config{Clock: c, ElectionTimeout: time.Second})
	ctx := metadata.AppendToOutgoingContext(testContext(t), rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	plain := w.stream
	var err error
	w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(ctx)
	require.NoError(t, err)
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	w.store.leader.Store(0)
	w.store.leaderSilence.Store(int64(time.Minute))
	var ended atomic.Bool
	var ticking sync.WaitGroup
	ticking.Go(func() {
		for !ended.Load() {
			c.Advance(time.Second)
			runtime.Gosched()
		}
	})
	_, err = w.stream.Recv()
	ended.Store(true)
	ticking.Wait()
	requireRPC(t, rpctypes.ErrGRPCNoLeader, err)
	w.stream = plain
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
}

// A read of a root key, a conflict, another member's request and a compaction each cause a progress notification.
func TestCausesOfProgressReachWatches(t *testing.T) {
	w := serveWatch(t, Config{Planes: route.NewPlanes("/r")})
	w.store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{Revision: w.store.Revision()}, nil
	}
	var succeeds atomic.Bool
	w.store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{Revision: w.store.Revision(), Succeeded: succeeds.Load()}, nil
	}
	w.create(&pb.WatchCreateRequest{Key: []byte("/r/pods/"), RangeEnd: []byte("/r/pods0"), ProgressNotify: true})

	w.store.put(nil, "other")
	kv := pb.NewKVClient(dial(t, w.addr))
	_, err := kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("/r/pods"), Limit: 1})
	require.NoError(t, err)
	w.expectProgress(2)

	w.store.put(nil, "other")
	update := kvreq.KubeTxn("/r/pods/web/a", 1)
	update.Failure = nil
	succeeds.Store(true)
	_, err = kv.Txn(testContext(t), update)
	require.NoError(t, err)
	for range 8 { // An update that has succeeded causes no notification. It would arrive during these round trips.
		w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	}
	succeeds.Store(false)
	_, err = kv.Txn(testContext(t), update)
	require.NoError(t, err)
	w.expectProgress(3)

	w.store.put(nil, "other")
	w.server.ProgressWanted([]byte("/r/pods"), 4)
	w.expectProgress(4)

	w.store.put(nil, "other")
	w.store.compactions <- 2
	w.expectProgress(5)
}

func TestWatchSettings(t *testing.T) {
	t.Run("WatchProgressInterval", func(t *testing.T) {
		w := serveWatch(t, Config{WatchProgressInterval: time.Millisecond})
		w.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		w.expectProgress(1)
	})
	t.Run("MaxRequestBytes", func(t *testing.T) {
		w := serveWatch(t, Config{MaxRequestBytes: 1})
		w.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), Fragment: true})
		w.store.put(make([]byte, recvOverhead/2-1000), "a", "b", "c")
		require.Len(t, w.next().Events, 2)
		require.Len(t, w.next().Events, 1)
	})
	t.Run("MaxWatchResponseBytes", func(t *testing.T) {
		w := serveWatch(t, Config{MaxWatchResponseBytes: 3 * watchRevisionBytes})
		// With PrevKv, the service itself measures each revision.
		w.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), PrevKv: true})
		value := make([]byte, watchRevisionBytes)
		w.store.put(value, "a", "b")
		require.Len(t, w.next().Events, 2)
		w.store.put(value, "c", "d", "e")
		require.True(t, w.next().Canceled)
	})
}
