package watchsvc

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// largePreviousKeys is the number of keys that serveLargePrevious deletes. Their values fill two fragments.
	largePreviousKeys = 30
	// largePreviousBytes is the size of each deleted value.
	largePreviousBytes = 100_000
)

// serveLargePrevious starts a server whose revision 4 deletes keys with large values. The delete events are small, but
// with PrevKv they exceed MaxRevisionBytes. Revisions 3 and 5 each put a small key.
func serveLargePrevious(t *testing.T, cfg settings) *watchRig {
	t.Helper()
	w := serveWatch(t, cfg, watchcache.Config{MaxRevisionBytes: 5 * largePreviousBytes / 2})
	var puts, deletes []string
	for i := range largePreviousKeys {
		key := fmt.Sprintf("%04d", i)
		puts = append(puts, key+"="+strings.Repeat(key, largePreviousBytes/len(key)))
		deletes = append(deletes, "-"+key)
	}
	w.store.write(puts...)
	w.store.write("0a=1")
	w.store.write(deletes...)
	w.store.write("0b=1")
	w.store.hub.Restored(5)
	return w
}

// watchPrevious starts a watch with PrevKv at revision 3, and receives the put of that revision.
func (w *watchRig) watchPrevious(fragment bool) {
	w.Helper()
	r := watchRequest("0", "1")
	r.StartRevision = 3
	r.PrevKv = true
	r.Fragment = fragment
	w.create(r)
	w.expect("#0@5 created")
	w.expectPut("0a", 3)
}

// expectPut checks that the next response has the given header revision and a single event for the given key.
func (w *watchRig) expectPut(key string, revision int64) {
	w.Helper()
	r, err := w.stream.Recv()
	require.NoError(w, err)
	require.Len(w, r.Events, 1)
	require.Equal(w, key, string(r.Events[0].Kv.Key))
	require.Equal(w, revision, r.Header.Revision)
}

// expectDeletes receives one delete event for each large value. It returns how many of the events have a PrevKv.
func (w *watchRig) expectDeletes() (withPrevious int) {
	w.Helper()
	events, _ := w.next(w.stream)
	require.Len(w, events, largePreviousKeys)
	for i, e := range events {
		key := fmt.Sprintf("%04d", i)
		require.Equal(w, key, string(e.Kv.Key))
		require.Equal(w, mvccpb.Event_DELETE, e.Type)
		if e.PrevKv != nil {
			require.Equal(w, strings.Repeat(key, largePreviousBytes/len(key)), string(e.PrevKv.Value))
			withPrevious++
		}
	}
	return withPrevious
}

// Previous values (PrevKv) count toward the size limits of watch responses.
func TestWatchLargePreviousValues(t *testing.T) {
	t.Run("a response is bounded", func(t *testing.T) {
		w := serveLargePrevious(t, settings{MaxResponseBytes: 1 << 20})
		w.watchPrevious(false)
		r, err := w.stream.Recv()
		require.NoError(t, err)
		require.Equal(t, reasonLargeRevision, r.CancelReason)
		require.Equal(t, int64(5), r.CompactRevision)
		// The cancelled watch gets no more events, and the stream accepts a new watch.
		w.create(watchRequest("x", ""))
		w.expect("#1@5 created")
	})
	t.Run("fragments are sent while they are read", func(t *testing.T) {
		w := serveLargePrevious(t, settings{MaxResponseBytes: 1 << 20})
		var sentBeforeLast atomic.Int64
		hook := func(key string) {
			if key == fmt.Sprintf("%04d", largePreviousKeys-1) {
				sentBeforeLast.Store(w.server.cfg.Codec.Sent.Load())
			}
		}
		w.store.onPrevious.Store(&hook)
		w.watchPrevious(true)
		require.Equal(t, largePreviousKeys, w.expectDeletes())
		require.Greater(t, sentBeforeLast.Load(), int64(largePreviousBytes))
		w.expectPut("0b", 5)
	})
	for _, fragment := range []bool{false, true} {
		t.Run(fmt.Sprintf("at the end of a delivery, fragment=%t", fragment), func(t *testing.T) {
			w := serveLargePrevious(t, settings{})
			r := watchRequest("0", "01")
			r.StartRevision = 3
			r.PrevKv = true
			r.Fragment = fragment
			w.create(r)
			w.expect("#0@5 created")
			require.Equal(t, largePreviousKeys, w.expectDeletes())
			w.requestProgress()
			w.expect("#-1@5")
		})
	}
}

// The clock stands still, so only the waiting claim can end the watch.
func TestUnreadLargeRevisionGivesWay(t *testing.T) {
	w := serveLargePrevious(t, settings{Transport: ownTransport, Clock: clock.NewManual(time.Unix(1, 0))})
	w.watchLarge()
	require.Eventually(t, func() bool { return testutil.ToFloat64(w.server.cfg.LargeBytes) > 0 }, time.Minute, time.Millisecond)
	c := new(memory.Claim)
	c.Open(w.server.cfg.Memory, 1, 2<<20)
	defer c.Close()
	defer hog(w.server, w.server.cfg.Memory.TotalBytes()/4, w.server.cfg.Memory.TotalBytes())()
	require.Error(t, c.Expect(c.MaxBytes()))
	require.NoError(t, c.Wait(testContext(t), c.MaxBytes()))
}

// compactAtPrevious compacts the store when the server reads the previous value of key number i.
func (w *watchRig) compactAtPrevious(i int) {
	hook := func(key string) {
		if key == fmt.Sprintf("%04d", i) {
			w.store.compact(5)
		}
	}
	w.store.onPrevious.Store(&hook)
}

// A compaction may remove large previous values while the server reads them for a watch. As in etcd, the events then
// arrive without PrevKv, and the watch continues. For a response that is sent in parts, see
// TestCompactionAbortsStreamedPrevKvResponse.
func TestWatchLargePreviousValuesAreCompacted(t *testing.T) {
	for _, mode := range []string{"fragments", "assembled", "measured"} {
		// Try an early and a late compaction. At key 3, the values read so far have just exceeded MaxRevisionBytes.
		for _, at := range []int{3, largePreviousKeys - 1} {
			t.Run(fmt.Sprintf("%s at key %d", mode, at), func(t *testing.T) {
				w := serveLargePrevious(t, settings{Transport: ownTransport, Clock: clock.NewManual(time.Unix(1, 0))})
				if mode == "measured" {
					// Stall another client on a large response. While that response is in memory, the server computes
					// the size of any other large response before building it.
					w.watchLarge()
					held := func() bool { return testutil.ToFloat64(w.server.cfg.LargeBytes) > 0 }
					require.Eventually(t, held, 20*time.Second, time.Millisecond)
				}
				w.compactAtPrevious(at)
				w.watchPrevious(mode == "fragments")
				require.Less(t, w.expectDeletes(), largePreviousKeys)
				w.expectPut("0b", 5)
				w.requestProgress()
				w.expect("#-1@5")
			})
		}
	}
}

// A watch that has caught up gets large previous values too, and then continues.
func TestWatchLargePreviousValuesLive(t *testing.T) {
	for _, fragment := range []bool{false, true} {
		w := serveWatch(t, settings{}, watchcache.Config{MaxRevisionBytes: 1})
		w.store.write("a=1", "b=2")
		r := watchRequest("a", "c")
		r.PrevKv = true
		r.Fragment = fragment
		w.create(r)
		w.expect("#0@2 created")
		w.store.write("-a", "-b")
		w.store.write("a=3")
		w.store.write("a=4")
		w.expect("#0@3 -a(1) -b(2)", "#0@4 a=3", "#0@5 a=4(3)")
		w.requestProgress()
		w.expect("#-1@5")
	}
}

// serveLargePreviousNearLimit starts a server whose revision 4 deletes large values. With PrevKv, the events barely fit
// in a response.
func serveLargePreviousNearLimit(t *testing.T, memoryBytes int) *watchRig {
	t.Helper()
	return serveLargePrevious(t, settings{
		Transport: ownTransport, Clock: clock.NewManual(time.Unix(1, 0)),
		MemoryBytes:      memoryBytes,
		MaxResponseBytes: (largePreviousKeys + 1) * largePreviousBytes,
	})
}

// stallOnPrevious watches the deletion of the first n keys, and never reads the response. It returns when the server
// holds that response in memory.
func (w *watchRig) stallOnPrevious(n int) {
	w.Helper()
	held := func() int { return int(testutil.ToFloat64(w.server.cfg.LargeBytes)) }
	want := held() + n*largePreviousBytes
	stream, err := pb.NewWatchClient(dialStaticWindow(w.T, w.addr)).Watch(testContext(w.T))
	require.NoError(w, err)
	r := watchRequest("0", fmt.Sprintf("%04d", n))
	r.StartRevision = 4
	r.PrevKv = true
	require.NoError(w, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
	require.Eventually(w, func() bool { return held() >= want }, 20*time.Second, time.Millisecond)
}

// Two stalled clients hold their responses in memory. A third client must still get its response.
func TestSlowReaderOfPreviousValuesDelaysNoOtherWatch(t *testing.T) {
	for name, options := range map[string][]grpc.CallOption{"plain": nil, "compressed": {grpc.UseCompressor(gzip.Name)}} {
		t.Run(name, func(t *testing.T) {
			w := serveLargePreviousNearLimit(t, 0)
			w.stallOnPrevious(largePreviousKeys)
			w.stallOnPrevious(largePreviousKeys / 4)
			var err error
			w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(testContext(t), options...)
			require.NoError(t, err)
			w.watchPrevious(false)
			require.Equal(t, largePreviousKeys, w.expectDeletes())
			w.expectPut("0b", 5)
		})
	}
}

// When the server streams a large response, it sends the total length first. If a compaction then removes previous
// values, that length is wrong. The stream must fail without delivering any event of the response.
func TestCompactionAbortsStreamedPrevKvResponse(t *testing.T) {
	w := serveLargePreviousNearLimit(t, 2*largePreviousKeys*largePreviousBytes)
	w.stallOnPrevious(largePreviousKeys)
	w.compactAtPrevious(largePreviousKeys - 1)
	w.watchPrevious(false)
	_, err := w.stream.Recv()
	require.ErrorIs(t, err, errResponseChanged)
}

// A response that must be built in memory waits without its events, so it reads them again afterwards.
func TestLargeResponseWaitsWithoutItsEvents(t *testing.T) {
	const budget = 8 << 20
	w := serveLargePrevious(t, settings{MemoryBytes: budget, Transport: grpcGo})
	release := hog(w.server, budget/2, 0)
	w.watchPrevious(false)
	require.Eventually(t, w.server.cfg.Memory.HasWaiters, time.Minute, time.Millisecond)
	before := w.store.numReads.Load()
	release()
	require.Equal(t, largePreviousKeys, w.expectDeletes())
	require.Greater(t, w.store.numReads.Load(), before)
	w.expectPut("0b", 5)
	awaitNoClaims(t, w.server)
}
