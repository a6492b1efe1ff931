package watchsvc

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// openOn starts a watch on a new stream of cc, and reads the confirmation.
func (w *watchRig) openOn(cc *grpc.ClientConn, key string) (pb.Watch_WatchClient, error) {
	w.Helper()
	stream, err := pb.NewWatchClient(cc).Watch(testContext(w.T))
	require.NoError(w, err)
	// If Send fails, Recv returns the error.
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchRequest(key, "")}})
	r, err := stream.Recv()
	require.False(w, r.GetCanceled())
	return stream, err
}

func (w *watchRig) shareBytes() int64 {
	w.server.shares.mu.Lock()
	defer w.server.shares.mu.Unlock()
	return w.server.shares.all.bytes
}

// A connection fills the room with streams that it does not read. Another one is served, and survives critical pressure.
func TestStreamsAreAdmittedByPressure(t *testing.T) {
	const fitting = 64
	for by, bytes := range map[string]int{ownTransport: grpcStreamBytes, grpcGo: loopbackStreamBytes} {
		t.Run(by, func(t *testing.T) {
			eachBytes := bytes + watchBytes + 1
			w := serveWatch(t, settings{MemoryBytes: (fitting + 1) * eachBytes, Transport: by}, watchcache.Config{})
			w.create(watchRequest("a", ""))
			w.expect("#0@1 created")
			hog := dialStaticWindow(t, w.addr)
			var streams []pb.Watch_WatchClient
			for range fitting {
				stream, err := w.openOn(hog, "h")
				require.NoError(t, err)
				streams = append(streams, stream)
			}
			w.server.cfg.Memory.SetPressure(memory.PressureSome)
			_, err := w.openOn(hog, "h")
			require.ErrorIs(t, err, errTooManyStreams)
			other, err := w.openOn(dial(t, w.addr), "a")
			require.NoError(t, err)
			_, err = streams[fitting-1].Recv()
			require.ErrorIs(t, err, errDisplaced)

			for range 20 {
				w.store.write("h=" + strings.Repeat("v", 10_000))
			}
			require.Eventually(t, func() bool { return w.server.cfg.Codec.Sent.Load() > fitting*10_000 }, time.Minute, time.Millisecond)
			w.server.cfg.Memory.SetPressure(memory.PressureCritical)
			require.Eventually(t, func() bool { return w.server.streamCopies.Load() <= fitting/4 }, time.Minute, time.Millisecond)
			w.store.write("a=1")
			w.expect("#0@22 a=1")
			w.expectRevisions(other, 22, 22)
		})
	}
}

func TestWatchesCountWithTheirKeys(t *testing.T) {
	w := serveWatch(t, settings{MemoryBytes: 1 << 20, Transport: ownTransport}, watchcache.Config{})
	key := strings.Repeat("k", 900<<10)
	for range 3 {
		w.create(watchRequest(key, ""))
	}
	w.expect("#0@1 created", "#1@1 created", "#-1@1 created canceled: etcdserver: too many requests")
	w.cancel(0)
	w.cancel(1)
	w.expect("#0@1 canceled", "#1@1 canceled")
	require.EqualValues(t, grpcStreamBytes, w.shareBytes())
}

// A stream may just fit, and its first watch not. The client must get the error after which it tries again.
func TestFirstWatchIsRefusedWithItsStream(t *testing.T) {
	w := serveWatch(t, settings{MemoryBytes: 1 << 20}, watchcache.Config{})
	w.server.cfg.Memory.SetPressure(memory.PressureSome)
	w.create(watchRequest(strings.Repeat("k", 1<<20), ""))
	w.expectError(errTooManyStreams)
}

func TestReadsOfTheStorePauseUnderPressure(t *testing.T) {
	c := clock.NewManual(time.Unix(0, 0))
	w := serveWatch(t, settings{Clock: c}, watchcache.Config{ChunkEvents: 1})
	for range 3 {
		w.store.write("old=v")
	}
	w.store.hub.Restored(4)
	step := func(p memory.Pressure) {
		require.Eventually(t, func() bool {
			w.server.paused.mu.Lock()
			defer w.server.paused.mu.Unlock()
			return len(w.server.paused.streams) == 1
		}, time.Minute, time.Millisecond)
		c.WaitForTimers(1)
		w.server.cfg.Memory.SetPressure(p)
		c.Advance(pressureInterval)
	}
	w.server.cfg.Memory.SetPressure(memory.PressureHigh)
	w.create(&pb.WatchCreateRequest{Key: []byte("old"), StartRevision: 2})
	w.create(watchRequest("live", ""))
	w.expect("#0@4 created", "#1@4 created")
	w.requestProgress() // Its answer must wait for the paused watch.
	step(memory.PressureCritical)
	w.store.write("live=v")
	w.expect("#1@5 live=v")

	step(memory.PressureHigh)
	w.expect("#0@2 old=v")
	w.store.write("live=v")
	w.expect("#1@6 live=v")

	step(memory.PressureSome)
	w.expect("#0@3 old=v", "#0@6 old=v", "#-1@6")
}
