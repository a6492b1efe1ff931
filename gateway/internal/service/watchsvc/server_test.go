package watchsvc

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestWatch(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{})
	w.create(watchRequest("a", ""))
	w.create(watchRequest("a", "c"))
	w.create(watchRequest("b", "\x00"))
	w.create(watchRequest("", ""))
	w.expect("#0@1 created", "#1@1 created", "#2@1 created", "#3@1 created")
	w.store.write("a=1")
	seen := map[string]bool{}
	for range 2 {
		r, err := w.stream.Recv()
		require.NoError(t, err)
		seen[renderWatch(r)] = true
	}
	require.Equal(t, map[string]bool{"#0@2 a=1": true, "#1@2 a=1": true}, seen)
	w.store.write("c=1", "d=1")
	w.expect("#2@3 c=1 d=1")
	w.store.write("-d", "c=2")
	w.expect("#2@4 -d c=2")
	w.store.write("\x00=zero")
	w.expect("#3@5 \x00=zero")

	// A watch that starts in the past receives the history, with previous values.
	r := watchRequest("a", "\x00")
	r.StartRevision = 2
	r.PrevKv = true
	w.create(r)
	w.expect("#4@5 created", "#4@5 a=1 c=1 d=1 -d(1) c=2(1)")
	w.cancel(4)
	w.expect("#4@5 canceled")
	w.store.write("a=3")
	w.cancel(4)
	w.cancel(77)
	w.requestProgress()
	for len(seen) < 5 {
		r, err := w.stream.Recv()
		require.NoError(t, err)
		seen[renderWatch(r)] = true
	}
	require.True(t, seen["#0@6 a=3"] && seen["#1@6 a=3"] && seen["#-1@6"], seen)
}

func TestWatchRefused(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{MaxWatchers: 3})
	withID := func(id int64) *pb.WatchCreateRequest {
		r := watchRequest("a", "")
		r.WatchId = id
		return r
	}
	w.create(watchRequest("b", "b"))
	w.create(watchRequest("b", "a"))
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: -1})
	w.expect("#-1@1 created canceled: mvcc: watcher range is empty", "#-1@1 created canceled: mvcc: watcher range is empty",
		"#-1@1 created canceled: etcdserver: mvcc: required revision has been compacted")
	w.create(withID(1))
	w.create(withID(1))
	w.create(withID(-7))
	w.create(withID(0))
	w.create(withID(0))
	w.expect("#1@1 created", "#-1@1 created canceled: mvcc: duplicate watch ID provided on the WatchStream",
		"#-7@1 created", "#0@1 created", "#-1@1 created canceled: etcdserver: too many requests")
	w.cancel(-7)
	w.create(withID(0)) // The automatic ID skips 1, which is in use.
	w.expect("#-7@1 canceled", "#2@1 created")

	// An empty request is ignored.
	require.NoError(t, w.stream.Send(&pb.WatchRequest{}))
	w.requestProgress()
	w.expect("#-1@1")
}

func TestWatchFilters(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{})
	for _, filters := range [][]pb.WatchCreateRequest_FilterType{{0}, {1}, {0, 1}, {7}} {
		r := watchRequest("a", "")
		r.Filters = filters
		r.PrevKv = true
		w.create(r)
	}
	w.expect("#0@1 created", "#1@1 created", "#2@1 created", "#3@1 created")
	got := map[string]bool{}
	for _, change := range []string{"a=1", "-a"} {
		w.store.write(change)
		for range 2 {
			r, err := w.stream.Recv()
			require.NoError(t, err)
			got[renderWatch(r)] = true
		}
	}
	require.Equal(t, map[string]bool{"#1@2 a=1": true, "#3@2 a=1": true, "#0@3 -a(1)": true, "#3@3 -a(1)": true}, got)
}

func TestWatchCompacted(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{})
	w.store.write("a=2")
	w.store.write("a=3")
	w.store.write("-a")
	w.store.compact(4)
	from := func(rev int64) *pb.WatchCreateRequest {
		r := watchRequest("a", "")
		r.StartRevision = rev
		r.PrevKv = true
		return r
	}
	w.create(from(3))
	w.expect("#0@4 created", "#0@4 canceled compacted=4")
	w.create(from(4))
	w.expect("#1@4 created", "#1@4 -a")
	w.requestProgress()
	w.expect("#-1@4")
	// The ID of a compacted watch stays in use until the client cancels it.
	r := from(0)
	w.create(from(2))
	w.expect("#2@4 created", "#2@4 canceled compacted=4")
	r.WatchId = 2
	w.create(r)
	w.expect("#-1@4 created canceled: mvcc: duplicate watch ID provided on the WatchStream")
	w.cancel(2)
	w.create(r)
	w.expect("#2@4 canceled", "#2@4 created")
}

// A delete event is small until its previous value is added. A response with such events must still fit within
// gRPC's default message size limit.
func TestWatchWithLargePreviousValues(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{})
	const revisions = 10
	value := strings.Repeat("v", 400<<10)
	for i := range revisions {
		w.store.write(fmt.Sprintf("a%d=%s", i, value), fmt.Sprintf("b%d=%s", i, value))
	}
	r := watchRequest("a", "c")
	r.StartRevision = w.store.Revision() + 1
	r.PrevKv = true
	for i := range revisions {
		w.store.write(fmt.Sprintf("-a%d", i), fmt.Sprintf("-b%d", i))
	}
	w.create(r)
	w.expect("#0@21 created")
	for next := r.StartRevision; next <= w.store.Revision(); {
		resp, err := w.stream.Recv()
		require.NoError(t, err)
		require.Less(t, proto.Size(resp), 4<<20)
		for pair := range slices.Chunk(resp.Events, 2) {
			require.Len(t, pair, 2, "a revision was split")
			require.Equal(t, []int64{next, next}, []int64{pair[0].Kv.ModRevision, pair[1].Kv.ModRevision})
			next++
		}
		require.Equal(t, next-1, resp.Header.Revision)
	}
}

// On an idle stream each progress request is answered, whatever request follows it.
func TestPipelinedProgressRequests(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{})
	for id := range int64(20) {
		w.create(watchRequest("a", ""))
		w.expect(fmt.Sprintf("#%d@1 created", id))
		w.requestProgress()
		w.requestProgress()
		w.cancel(id)
		w.expect("#-1@1", "#-1@1", fmt.Sprintf("#%d@1 canceled", id))
	}
}

func TestWatchFragments(t *testing.T) {
	const fragmentBytes = 512 << 10
	w := serveWatch(t, settings{FragmentBytes: fragmentBytes}, watchcache.Config{})
	r := watchRequest("a", "z")
	r.Fragment = true
	w.create(r)
	w.expect("#0@1 created")
	value := strings.Repeat("v", fragmentBytes/2-1000)
	w.store.write("a="+value, "b="+value, "c="+value)
	w.expect("#0@2 fragment a="+value+" b="+value, "#0@2 c="+value)
	w.store.write("a=1")
	w.expect("#0@3 a=1")
}

// tickerSpy is a manual clock that passes each new ticker to the test.
type tickerSpy struct {
	*clock.Manual
	tickers chan clock.Ticker
}

func (c tickerSpy) NewTicker(d time.Duration) clock.Ticker {
	ticker := c.Manual.NewTicker(d)
	c.tickers <- ticker
	return ticker
}

func TestWatchProgressNotify(t *testing.T) {
	c := tickerSpy{clock.NewManual(time.Unix(0, 0)), make(chan clock.Ticker, 1)}
	w := serveWatch(t, settings{Clock: c, ProgressInterval: time.Second}, watchcache.Config{})
	r := watchRequest("a", "")
	r.ProgressNotify = true
	w.create(r)
	w.create(watchRequest("a", ""))
	future := watchRequest("a", "")
	future.ProgressNotify = true
	future.StartRevision = 100
	w.create(future)
	w.expect("#0@1 created", "#1@1 created", "#2@1 created")
	ticker := <-c.tickers
	const jittered = 1100 * time.Millisecond
	c.Advance(jittered)
	w.expect("#0@1")
	// If a watch has received events since the last tick, it gets no progress notification at the next tick.
	w.store.write("a=1")
	got := map[string]bool{}
	for range 2 {
		r, err := w.stream.Recv()
		require.NoError(t, err)
		got[renderWatch(r)] = true
	}
	require.Equal(t, map[string]bool{"#0@2 a=1": true, "#1@2 a=1": true}, got)
	w.store.write("other=1")
	c.Advance(jittered)
	w.requestProgress() // The request is dropped, because one watch starts in the future.
	w.cancel(2)
	w.expect("#2@3 canceled")
	// Before the next tick, wait until the hub has reached revision 3.
	w.requestProgress()
	w.expect("#-1@3")
	// Also wait until the stream has taken the previous tick. A ticker drops a tick if its channel is full.
	require.Eventually(t, func() bool { return len(ticker.C()) == 0 }, 20*time.Second, time.Millisecond)
	c.Advance(jittered)
	w.expect("#0@3")
	w.cancel(0)
	w.expect("#0@3 canceled")
	c.Advance(jittered)
	w.cancel(1)
	w.expect("#1@3 canceled")
}

func TestWatchEnds(t *testing.T) {
	t.Run("server stops", func(t *testing.T) {
		w := serveWatch(t, settings{}, watchcache.Config{})
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		w.beginStop()
		w.expectError(rpctypes.ErrGRPCStopped)
	})
	t.Run("hub closes", func(t *testing.T) {
		w := serveWatch(t, settings{}, watchcache.Config{})
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		w.store.hub.Close()
		w.expectError(rpctypes.ErrGRPCStopped)
	})
	t.Run("client leaves", func(t *testing.T) {
		w := serveWatch(t, settings{}, watchcache.Config{})
		ctx, cancel := context.WithCancel(t.Context())
		var err error
		w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(ctx)
		require.NoError(t, err)
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		cancel()
		_, err = w.stream.Recv()
		require.Equal(t, codes.Canceled, status.Code(err))
	})
}

// A client that stops reading gets all events when it resumes.
func TestWatchSlowReader(t *testing.T) {
	w := serveWatch(t, settings{}, watchcache.Config{WindowBytes: 1 << 20})
	w.create(watchRequest("a", "z"))
	w.expect("#0@1 created")
	value := strings.Repeat("v", 64<<10)
	const writes = 200
	for i := range writes {
		w.store.write(fmt.Sprintf("k%03d=%s", i, value))
	}
	for next := 0; next < writes; {
		r, err := w.stream.Recv()
		require.NoError(t, err)
		for _, ev := range r.Events {
			require.Equal(t, fmt.Sprintf("k%03d", next), string(ev.Kv.Key))
			require.EqualValues(t, next+2, ev.Kv.ModRevision)
			next++
		}
	}
	w.requestProgress()
	w.expect(fmt.Sprintf("#-1@%d", writes+1))
}

// The second read of a previous value ends only when another has begun. The events stay in order.
func TestWatchReadsPreviousValuesConcurrently(t *testing.T) {
	const changes = 40
	w := serveWatch(t, settings{}, watchcache.Config{})
	for i := range changes + 1 {
		w.store.write(fmt.Sprint("k=", i))
	}
	var reads atomic.Int64
	overlapped := make(chan struct{})
	hook := func(string) {
		switch reads.Add(1) {
		case 1:
			return
		case 3:
			close(overlapped)
		}
		select {
		case <-overlapped:
		case <-t.Context().Done():
		}
	}
	w.store.onPrevious.Store(&hook)
	r := watchRequest("k", "l")
	r.StartRevision = 3
	r.PrevKv = true
	w.create(r)
	for i := 0; i < changes; {
		response, err := w.stream.Recv()
		require.NoError(t, err)
		for _, e := range response.Events {
			require.Equal(t, strconv.Itoa(i), string(e.PrevKv.GetValue()))
			i++
		}
	}
	require.EqualValues(t, changes, reads.Load())
}
