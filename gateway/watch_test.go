package gateway

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// watchStore is a fake store that keeps only a history of events.
type watchStore struct {
	*fakeStore
	hub *watchcache.Hub
	// onPrevious, if set, is called before each read of a previous value.
	onPrevious atomic.Pointer[func(key string)]

	mu        sync.Mutex
	history   []*mvccpb.Event
	latest    map[string]*mvccpb.KeyValue
	revision  int64
	compacted int64
	// compactions has an element after each compaction.
	compactions chan struct{}
}

// write applies the changes at one revision. "key=value" puts a key, and "-key" deletes a key.
func (s *watchStore) write(changes ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revision++
	var events []*mvccpb.Event
	for _, c := range changes {
		key, value, put := strings.Cut(c, "=")
		kv := &mvccpb.KeyValue{ModRevision: s.revision}
		ev := &mvccpb.Event{Kv: kv}
		if put {
			kv.Key, kv.Value, kv.Version, kv.CreateRevision = []byte(key), []byte(value), 1, s.revision
			if before := s.latest[key]; before != nil {
				kv.Version, kv.CreateRevision = before.Version+1, before.CreateRevision
			}
			s.latest[key] = kv
		} else {
			kv.Key, ev.Type = []byte(key[1:]), mvccpb.Event_DELETE
			delete(s.latest, key[1:])
		}
		events = append(events, ev)
	}
	s.history = append(s.history, events...)
	s.hub.Publish(events, s.revision)
}

func (s *watchStore) compact(rev int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.compacted = rev
	select {
	case s.compactions <- struct{}{}:
	default:
	}
}

func (s *watchStore) AwaitCompacted(ctx context.Context, rev int64) error {
	for s.Compacted() < rev {
		select {
		case <-s.compactions:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (s *watchStore) Revision() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.revision
}

func (s *watchStore) Closed() int64 { return s.Revision() }

func (s *watchStore) Compacted() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.compacted
}

func (s *watchStore) Changes(_ context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error {
	s.mu.Lock()
	history, compacted := s.history, s.compacted
	s.mu.Unlock()
	if from < compacted {
		return mvcc.ErrCompacted
	}
	for _, ev := range history {
		in := bytes.Equal(ev.Kv.Key, key)
		if len(end) > 0 {
			in = bytes.Compare(key, ev.Kv.Key) <= 0 && (string(end) == "\x00" || bytes.Compare(ev.Kv.Key, end) < 0)
		}
		if in && ev.Kv.ModRevision >= from && ev.Kv.ModRevision <= to {
			if err := fn(ev); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *watchStore) ChangesAt(rev int64) (each func(context.Context, func(*mvccpb.Event) error) error, done func(), err error) {
	return func(ctx context.Context, fn func(*mvccpb.Event) error) error {
		return s.Changes(ctx, []byte{0}, []byte{0}, rev, rev, fn)
	}, func() {}, nil
}

func (s *watchStore) Previous(key []byte, rev int64) (prev *mvccpb.KeyValue, err error) {
	if hook := s.onPrevious.Load(); hook != nil {
		(*hook)(string(key))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if rev-1 < s.compacted {
		return nil, mvcc.ErrCompacted
	}
	for _, ev := range s.history {
		if bytes.Equal(ev.Kv.Key, key) && ev.Kv.ModRevision < rev {
			if prev = ev.Kv; ev.Type == mvccpb.Event_DELETE {
				prev = nil
			}
		}
	}
	return prev, nil
}

// watchRig is a server backed by a watchStore, together with one Watch stream to that server.
type watchRig struct {
	*testing.T
	store  *watchStore
	server *Server
	addr   string
	stream pb.Watch_WatchClient
}

func serveWatch(t *testing.T, cfg Config, hub watchcache.Config) *watchRig {
	t.Helper()
	h := watchcache.NewHub(hub)
	store := &watchStore{fakeStore: newFakeStore(), hub: h, latest: map[string]*mvccpb.KeyValue{}, revision: 1}
	store.compactions = make(chan struct{}, 1)
	h.Start(store, 1)
	t.Cleanup(h.Close)
	cfg.Hub = h
	s, addr := serve(t, cfg, store)
	stream, err := pb.NewWatchClient(dial(t, addr)).Watch(testContext(t))
	require.NoError(t, err)
	return &watchRig{t, store, s, addr, stream}
}

func (w *watchRig) create(r *pb.WatchCreateRequest) {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
}

func (w *watchRig) cancel(id int64) {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{
		CancelRequest: &pb.WatchCancelRequest{WatchId: id},
	}}))
}

func (w *watchRig) requestProgress() {
	w.Helper()
	require.NoError(w, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{
		ProgressRequest: &pb.WatchProgressRequest{},
	}}))
}

// expect receives len(want) responses. It formats them with renderWatch, and compares them with want.
func (w *watchRig) expect(want ...string) {
	w.Helper()
	for _, s := range want {
		r, err := w.stream.Recv()
		require.NoError(w, err, "expected the response %q", s)
		require.Equal(w, s, renderWatch(r))
		require.EqualValues(w, fakeCluster, r.Header.ClusterId)
		require.EqualValues(w, fakeMember, r.Header.MemberId)
		require.EqualValues(w, fakeTerm, r.Header.RaftTerm)
	}
}

func (w *watchRig) expectError(want error) {
	w.Helper()
	_, err := w.stream.Recv()
	require.Equal(w, status.Convert(want).String(), status.Convert(err).String())
}

// renderWatch formats a response as #id@revision, followed by its contents.
func renderWatch(r *pb.WatchResponse) string {
	s := fmt.Sprintf("#%d@%d", r.WatchId, r.Header.GetRevision())
	for word, set := range map[string]bool{"created": r.Created, "fragment": r.Fragment} {
		if set {
			s += " " + word
		}
	}
	if r.Canceled {
		s += " canceled"
	}
	if r.CompactRevision != 0 {
		s += fmt.Sprintf(" compacted=%d", r.CompactRevision)
	}
	if r.CancelReason != "" {
		s += ": " + r.CancelReason
	}
	for _, ev := range r.Events {
		if s += fmt.Sprintf(" %s=%s", ev.Kv.Key, ev.Kv.Value); ev.Type == mvccpb.Event_DELETE {
			s = strings.TrimSuffix(s, fmt.Sprintf(" %s=", ev.Kv.Key)) + fmt.Sprintf(" -%s", ev.Kv.Key)
		}
		if ev.PrevKv != nil {
			s += fmt.Sprintf("(%s)", ev.PrevKv.Value)
		}
	}
	return s
}

func watchRequest(key, end string) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func TestWatch(t *testing.T) {
	w := serveWatch(t, Config{}, watchcache.Config{})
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
	r.StartRevision, r.PrevKv = 2, true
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
	w := serveWatch(t, Config{}, watchcache.Config{MaxWatchers: 3})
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
	w := serveWatch(t, Config{}, watchcache.Config{})
	for _, filters := range [][]pb.WatchCreateRequest_FilterType{{0}, {1}, {0, 1}, {7}} {
		r := watchRequest("a", "")
		r.Filters, r.PrevKv = filters, true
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
	w := serveWatch(t, Config{}, watchcache.Config{})
	w.store.write("a=2")
	w.store.write("a=3")
	w.store.write("-a")
	w.store.compact(4)
	from := func(rev int64) *pb.WatchCreateRequest {
		r := watchRequest("a", "")
		r.StartRevision, r.PrevKv = rev, true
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
	w := serveWatch(t, Config{}, watchcache.Config{})
	const revisions = 10
	value := strings.Repeat("v", 400<<10)
	for i := range revisions {
		w.store.write(fmt.Sprintf("a%d=%s", i, value), fmt.Sprintf("b%d=%s", i, value))
	}
	r := watchRequest("a", "c")
	r.StartRevision, r.PrevKv = w.store.Revision()+1, true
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
	w := serveWatch(t, Config{}, watchcache.Config{})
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
	w := serveWatch(t, Config{MaxRequestBytes: 1}, watchcache.Config{})
	r := watchRequest("a", "z")
	r.Fragment = true
	w.create(r)
	w.expect("#0@1 created")
	value := strings.Repeat("v", recvOverhead/2-1000)
	w.store.write("a="+value, "b="+value, "c="+value)
	w.expect("#0@2 fragment a="+value+" b="+value, "#0@2 c="+value)
	w.store.write("a=1")
	w.expect("#0@3 a=1")
}

// tickerSpy is a manual clock that passes each new ticker to the test, if the ticker's period is below an hour.
type tickerSpy struct {
	*clock.Manual
	tickers chan clock.Ticker
}

func (c tickerSpy) NewTicker(d time.Duration) clock.Ticker {
	ticker := c.Manual.NewTicker(d)
	if d < time.Hour {
		c.tickers <- ticker
	}
	return ticker
}

func TestWatchProgressNotify(t *testing.T) {
	c := tickerSpy{clock.NewManual(time.Unix(0, 0)), make(chan clock.Ticker, 1)}
	w := serveWatch(t, Config{Clock: c, WatchProgressInterval: time.Second, ElectionTimeout: time.Hour}, watchcache.Config{})
	r := watchRequest("a", "")
	r.ProgressNotify = true
	w.create(r)
	w.create(watchRequest("a", ""))
	future := watchRequest("a", "")
	future.ProgressNotify, future.StartRevision = true, 100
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

// A client that sends many requests and then half-closes the stream still gets events.
func TestWatchHalfClosed(t *testing.T) {
	for _, by := range []Transport{TransportPebbledash, TransportGRPCGo} {
		t.Run(string(by), func(t *testing.T) {
			w := serveWatch(t, Config{Transport: by}, watchcache.Config{})
			const watches = 5 * maxWatchRequests / 2
			w.create(watchRequest("a", ""))
			for range watches - 1 {
				w.create(watchRequest("b", ""))
			}
			for i := range watches {
				w.expect(fmt.Sprintf("#%d@1 created", i))
			}
			// Only the grpc-go transport needs an extra goroutine to receive the watch requests.
			var goroutines strings.Builder
			require.NoError(t, pprof.Lookup("goroutine").WriteTo(&goroutines, 1))
			require.Equal(t, by == TransportGRPCGo, strings.Contains(goroutines.String(), "(*watchStream).receive"))
			require.NoError(t, w.stream.CloseSend())
			w.store.write("a=1")
			w.expect("#0@2 a=1")
		})
	}
}

func TestWatchEnds(t *testing.T) {
	t.Run("server stops", func(t *testing.T) {
		w := serveWatch(t, Config{}, watchcache.Config{})
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		go w.server.Stop(t.Context())
		w.expectError(rpctypes.ErrGRPCStopped)
	})
	t.Run("hub closes", func(t *testing.T) {
		w := serveWatch(t, Config{}, watchcache.Config{})
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		w.store.hub.Close()
		w.expectError(rpctypes.ErrGRPCStopped)
	})
	t.Run("no leader", func(t *testing.T) {
		c := clock.NewManual(time.Unix(0, 0))
		w := serveWatch(t, Config{Clock: c, ElectionTimeout: time.Second}, watchcache.Config{})
		ctx := metadata.AppendToOutgoingContext(testContext(t), rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
		plain := w.stream
		var err error
		w.stream, err = pb.NewWatchClient(dial(t, w.addr)).Watch(ctx)
		require.NoError(t, err)
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
		w.store.leader.Store(0)
		var ended atomic.Bool
		var ticking sync.WaitGroup
		ticking.Go(func() {
			for !ended.Load() {
				c.Advance(time.Second)
				runtime.Gosched()
			}
		})
		w.expectError(rpctypes.ErrGRPCNoLeader)
		ended.Store(true)
		ticking.Wait()
		w.stream = plain
		w.create(watchRequest("a", ""))
		w.expect("#0@1 created")
	})
	t.Run("client leaves", func(t *testing.T) {
		w := serveWatch(t, Config{}, watchcache.Config{})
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
	w := serveWatch(t, Config{}, watchcache.Config{WindowBytes: 1 << 20})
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
	w := serveWatch(t, Config{}, watchcache.Config{})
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
	r.StartRevision, r.PrevKv = 3, true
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
