package watchsvc

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"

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
			t.Run(fmt.Sprint(source, "/", valueBytes), func(t *testing.T) {
				w := serveWatch(t, settings{MemoryBytes: budget}, watchcache.Config{})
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
				// An ended watch may have had its turn, and encoded its message.
				evictedBytes := int(testutil.ToFloat64(w.stalled)) * 2 * valueBytes
				require.Less(t, int(w.server.cfg.Codec.Sent.Load()), budget+crowd*freeBytes+2*evictedBytes)
				leave()
				awaitNoClaims(t, w.server)
			})
		}
	}
}

// An evicted stream's claim ends, so its unread message must go too. The client then sees an error instead of the message.
func TestEvictedStreamLeavesNothingBehind(t *testing.T) {
	const budget = 8 << 20
	w := serveWatch(t, settings{MemoryBytes: budget}, watchcache.Config{})
	w.server.cfg.Stalls.EvictAfter = time.Millisecond
	stream := w.watchFrom(testContext(t), "k", 0, false)
	w.store.write("k=" + strings.Repeat("v", 3<<20))
	require.Eventually(t, func() bool { return w.server.cfg.Codec.Sent.Load() > 3<<20 }, time.Minute, time.Millisecond)
	var waiter memory.Claim
	waiter.Open(w.server.cfg.Memory, 1, 0)
	require.NoError(t, waiter.Wait(testContext(t), budget))
	_, err := stream.Recv()
	require.Contains(t, []codes.Code{codes.Internal, codes.Unavailable}, status.Code(err))
}

// In a crowd, only modest clients get events of some KiB for free.
func TestCrowdPaysForShortEvents(t *testing.T) {
	const budget = 2 << 20
	w := serveWatch(t, settings{MemoryBytes: budget}, watchcache.Config{})
	w.create(watchRequest("k", ""))
	w.expect("#0@1 created")
	const crowd = budget / crowdedStreamBytes
	cc := dial(t, w.addr)
	var last pb.Watch_WatchClient
	for range crowd {
		var err error
		last, err = w.openOn(cc, "k")
		require.NoError(t, err)
	}
	release := hog(w.server, budget, budget)
	w.store.write("k=" + strings.Repeat("v", 10_000))
	w.expectRevisions(w.stream, 2, 2)
	require.Eventually(t, func() bool { return w.server.cfg.Memory.NumWaiting() == crowd }, time.Minute, time.Millisecond)
	release()
	w.expectRevisions(last, 2, 2)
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

// Streams that resume together read their events only as far as the memory counts them, also while they wait for previous
// values.
func TestResumingStreamsAreCountedBeforeTheyWait(t *testing.T) {
	const (
		crowd      = 40
		budget     = 8 << 20
		valueBytes = 400_000
	)
	for _, source := range []string{"window", "store"} {
		t.Run(source, func(t *testing.T) {
			w := serveWatch(t, settings{MemoryBytes: budget}, watchcache.Config{})
			for range 3 {
				w.store.write("k=" + strings.Repeat("v", valueBytes))
			}
			if source == "store" {
				w.store.hub.Restored(w.store.revision)
			}
			slowDisk := make(chan struct{})
			finishReads := sync.OnceFunc(func() { close(slowDisk) })
			defer finishReads()
			w.store.onPrevious.Store(new(func(string) { <-slowDisk }))
			var streams []pb.Watch_WatchClient
			for range crowd {
				streams = append(streams, w.watchFrom(testContext(t), "k", 3, true))
			}
			// Each stream has its event and a claim for both values, or it has nothing and waits.
			b := w.server.cfg.Memory
			require.Eventually(t, func() bool { return b.NumWaiting() >= crowd-budget/(2*valueBytes) }, time.Minute, time.Millisecond)
			require.LessOrEqual(t, b.UsedBytes(), budget)
			finishReads()
			var reading sync.WaitGroup
			for _, stream := range streams {
				reading.Go(func() {
					r, err := stream.Recv()
					if status.Code(err) != codes.Unavailable && assert.NoError(t, err) { // A slow machine makes slow readers.
						assert.EqualValues(t, 2, r.Events[0].PrevKv.ModRevision)
						_, _ = stream.Recv()
					}
				})
			}
			reading.Wait()
		})
	}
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
