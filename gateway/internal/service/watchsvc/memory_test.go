package watchsvc

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

// watchFrom starts a watch on a connection of its own, whose window does not grow. It reads only the confirmation.
func (w *watchRig) watchFrom(ctx context.Context, key string, revision int64, prevKV bool) pb.Watch_WatchClient {
	w.Helper()
	stream, err := pb.NewWatchClient(dialStaticWindow(w.T, w.addr)).Watch(ctx, grpc.MaxCallRecvMsgSize(1<<30))
	require.NoError(w, err)
	r := &pb.WatchCreateRequest{Key: []byte(key), StartRevision: revision, PrevKv: prevKV}
	require.NoError(w, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
	_, err = stream.Recv()
	require.NoError(w, err)
	return stream
}

// expectRevisions reads one event for each revision in [from, to].
func (w *watchRig) expectRevisions(stream pb.Watch_WatchClient, from, to int64) {
	w.Helper()
	for from <= to {
		r, err := stream.Recv()
		require.NoError(w, err)
		for _, e := range r.Events {
			require.Equal(w, from, e.Kv.ModRevision)
			from++
		}
	}
}

// A crowd that does not read gets no more than the budget, wherever its events come from. A bystander is served meanwhile.
func TestWatchersStayWithinTheMemory(t *testing.T) {
	const (
		crowd        = 40
		budget       = 8 << 20
		historyBytes = 2 << 20
	)
	// freeBytes covers a client's window, and the messages that a stream sends without a claim.
	const freeBytes = 128 << 10
	for _, source := range []string{"window", "store", "live"} {
		for _, valueBytes := range []int{2000, 400_000} {
			for _, by := range []string{ownTransport, grpcGo} {
				t.Run(fmt.Sprint(source, "/", valueBytes, "/", by), func(t *testing.T) {
					w := serveWatch(t, settings{MemoryBytes: budget, Transport: by}, watchcache.Config{})
					writes := int64(historyBytes / valueBytes)
					write := func() {
						for range writes {
							w.store.write("crowd=" + strings.Repeat("v", valueBytes))
						}
						for range 100 {
							w.store.write("bystander=" + strings.Repeat("v", 2000))
						}
					}
					if source != "live" {
						write()
					}
					if source == "store" {
						w.store.hub.Restored(w.store.revision)
					}
					ctx, leave := context.WithCancel(testContext(t))
					defer leave()
					for i := range crowd {
						w.watchFrom(ctx, "crowd", 2, i%2 == 0)
					}
					if source == "live" {
						write()
					}
					w.expectRevisions(w.watchFrom(ctx, "bystander", 2, true), writes+2, writes+101)
					require.LessOrEqual(t, w.server.cfg.Memory.UsedBytes(), budget/8*7)
					// An ended watch may have had its turn, and left its message behind.
					evictedBytes := int(testutil.ToFloat64(w.stalled)) * 2 * valueBytes
					require.Less(t, int(w.server.cfg.Codec.Sent.Load()), budget+crowd*freeBytes+2*evictedBytes)
					leave()
					awaitNoClaims(t, w.server)
				})
			}
		}
	}
}

// A watch that waits for memory in the middle of a delivery loses and repeats nothing.
func TestWatchResumesAfterWaitForMemory(t *testing.T) {
	const budget = 16 << 20
	for _, isLive := range []bool{false, true} {
		w := serveWatch(t, settings{MemoryBytes: budget}, watchcache.Config{})
		release := hog(w.server, budget, budget)
		var stream pb.Watch_WatchClient
		if isLive {
			stream = w.watchFrom(testContext(t), "k", 0, true)
		}
		for _, size := range []int{1, 1, 100_000, 1, 1, 100_000} {
			w.store.write("k=" + strings.Repeat("v", size))
		}
		if !isLive {
			stream = w.watchFrom(testContext(t), "k", 2, true)
		}
		w.expectRevisions(stream, 2, 3)
		require.Eventually(t, w.server.cfg.Memory.HasWaiters, time.Minute, time.Millisecond)
		release()
		w.expectRevisions(stream, 4, 7)
		w.store.write("k=v")
		w.expectRevisions(stream, 8, 8)
		awaitNoClaims(t, w.server)
	}
}

func TestWatchStreamsAreBounded(t *testing.T) {
	w := serveWatch(t, settings{MemoryBytes: 2 * watchStreamBytes}, watchcache.Config{})
	w.create(watchRequest("a", "b"))
	w.expect("#0@1 created")
	ctx, leave := context.WithCancel(testContext(t))
	defer leave()
	w.watchFrom(ctx, "k", 0, false)
	refused, err := pb.NewWatchClient(dial(t, w.addr)).Watch(testContext(t))
	require.NoError(t, err)
	_, err = refused.Recv()
	require.ErrorIs(t, err, errTooManyStreams)
	leave()
	w.watchWhenAdmitted()
}

func (w *watchRig) watchWhenAdmitted() {
	w.Helper()
	client := pb.NewWatchClient(dial(w.T, w.addr))
	require.Eventually(w, func() bool {
		stream, err := client.Watch(testContext(w.T))
		if err == nil {
			// If Send fails, Recv returns the error.
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchRequest("a", "b")}})
			_, err = stream.Recv()
		}
		return err == nil
	}, time.Minute, time.Millisecond)
}

func TestWatchWaitsForMemory(t *testing.T) {
	w := serveLargePrevious(t, settings{MemoryBytes: 1 << 30})
	release := hog(w.server, 1<<30, 1<<30)
	var err error
	w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(testContext(t), grpc.UseCompressor(gzip.Name))
	require.NoError(t, err)
	go func() {
		defer release()
		assert.Eventually(t, w.server.cfg.Memory.HasWaiters, time.Minute, time.Millisecond)
	}()
	w.watchPrevious(false)
	require.Equal(t, largePreviousKeys, w.expectDeletes())
	require.Less(t, w.server.cfg.Memory.UsedBytes(), 1<<30, "the watch has not waited")
	w.expectPut("0b", 5)
	awaitNoClaims(t, w.server)
}

func awaitNoClaims(t *testing.T, s *Server) {
	t.Helper()
	require.Eventually(t, func() bool { return s.cfg.Memory.UsedBytes() == 0 }, time.Minute, time.Millisecond)
}

// hog takes memory as a large claim, or as a small one.
func hog(s *Server, bytes, maxSmallBytes int) (release func()) {
	c := new(memory.Claim)
	c.Open(s.cfg.Memory, 1, maxSmallBytes)
	c.Force(bytes)
	return c.Close
}
