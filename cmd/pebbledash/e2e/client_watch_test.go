package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/errgroup"
)

// watchStream is a Watch RPC of a test.
type watchStream struct {
	m         *member
	stream    pb.Watch_WatchClient
	responses chan *pb.WatchResponse
	err       error // why responses was closed
}

// responsesBuffer exceeds the number of responses that any test leaves unread.
const responsesBuffer = 1000

func (m *member) watch(t *testing.T) *watchStream {
	t.Helper()
	stream, err := pb.NewWatchClient(m.conn).Watch(t.Context())
	require.NoError(t, err)
	w := &watchStream{m: m, stream: stream, responses: make(chan *pb.WatchResponse, responsesBuffer)}
	go func() {
		defer close(w.responses)
		for {
			r, err := stream.Recv()
			if err != nil {
				w.err = err
				return
			}
			w.responses <- r
		}
	}()
	return w
}

func (w *watchStream) create(t *testing.T, req *pb.WatchCreateRequest) {
	t.Helper()
	require.NoError(t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: req}}))
}

func (w *watchStream) cancel(t *testing.T, id int64) {
	t.Helper()
	require.NoError(t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{
		CancelRequest: &pb.WatchCancelRequest{WatchId: id},
	}}))
}

func (w *watchStream) requestProgress(t *testing.T) {
	t.Helper()
	require.NoError(t, w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{
		ProgressRequest: &pb.WatchProgressRequest{},
	}}))
}

// next waits for the next response and returns it.
func (w *watchStream) next(t *testing.T) *pb.WatchResponse {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	select {
	case r, ok := <-w.responses:
		if !ok {
			t.Fatalf("the stream ended: %v", w.err)
		}
		return r
	case <-ctx.Done():
		t.Fatalf("no watch response after %v", requestTimeout)
		return nil
	}
}

// expect checks that the next responses equal want, in the format of renderWatch.
func (w *watchStream) expect(t *testing.T, want ...string) {
	t.Helper()
	for _, s := range want {
		require.Equal(t, s, w.m.renderWatch(w.next(t)))
	}
}

// events receives n events of the watch with the given ID, and renders them. Use it for past events, which may be
// spread over several responses.
func (w *watchStream) events(t *testing.T, id int64, n int) string {
	t.Helper()
	var all []*mvccpb.Event
	for len(all) < n {
		r := w.next(t)
		require.Equal(t, id, r.WatchId, w.m.renderWatch(r))
		require.NotEmpty(t, r.Events, w.m.renderWatch(r))
		if len(all) > 0 {
			require.Greater(t, r.Events[0].Kv.ModRevision, all[len(all)-1].Kv.ModRevision,
				"events of one revision come in one response")
		}
		all = append(all, r.Events...)
		require.GreaterOrEqual(t, r.Header.Revision, all[len(all)-1].Kv.ModRevision,
			"the header is not older than the events")
	}
	return renderEvents(all)
}

// renderWatch renders a response as #id followed by its flags and events.
func (m *member) renderWatch(r *pb.WatchResponse) string {
	s := fmt.Sprintf("#%d", r.WatchId)
	if r.Created {
		s += " created"
	}
	if r.Canceled {
		s += " canceled"
	}
	if r.CompactRevision != 0 {
		s += fmt.Sprintf(" compacted=%d", r.CompactRevision)
	} else {
		s += " " + m.renderHeader(r.Header)
	}
	if r.CancelReason != "" {
		s += fmt.Sprintf(" %q", r.CancelReason)
	}
	if r.Fragment {
		s += " fragment"
	}
	if len(r.Events) > 0 {
		s += " " + renderEvents(r.Events)
	} else if !r.Created && !r.Canceled {
		s += " progress"
	}
	return s
}

func renderEvents(events []*mvccpb.Event) string {
	var parts []string
	for _, e := range events {
		var s string
		switch {
		case e.Type == mvccpb.Event_PUT:
			s = "put " + renderKV(e.Kv)
		case e.Kv.CreateRevision != 0 || e.Kv.Version != 0 || e.Kv.Lease != 0 || len(e.Kv.Value) > 0:
			s = fmt.Sprintf("del with more than key and revision{%s}", requestText(e.Kv))
		default:
			s = fmt.Sprintf("del %s@%d", printable(e.Kv.Key), e.Kv.ModRevision)
		}
		if e.PrevKv != nil {
			s += " was " + renderKV(e.PrevKv)
		}
		parts = append(parts, s)
	}
	return strings.Join(parts, ", ")
}

func watchKey(key string) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: b(key)} }

func watchRange(key, end string) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: b(key), RangeEnd: b(end)}
}

// fromRev sets the revision at which a watch begins.
func fromRev(revision int64, req *pb.WatchCreateRequest) *pb.WatchCreateRequest {
	req.StartRevision = revision
	return req
}

func TestWatchLive(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	w := m.watch(t)
	w.create(t, watchKey("k"))
	w.expect(t, "#0 created rev=1")

	m.must(t, put("k", "1"), "rev=2")
	w.expect(t, "#0 rev=2 put k=1@2/2/1")
	m.must(t, put("other", "1"), "rev=3")
	m.must(t, put("k0", "1"), "rev=4")
	m.must(t, put("k", "2"), "rev=5")
	w.expect(t, "#0 rev=5 put k=2@2/5/2")
	m.must(t, del("k"), "rev=6 deleted=1")
	w.expect(t, "#0 rev=6 del k@6")
	m.must(t, del("k"), "rev=6 deleted=0")
	m.must(t, put("k", "3"), "rev=7")
	w.expect(t, "#0 rev=7 put k=3@7/7/1")
}

// The events of one transaction arrive in one response, in order.
func TestWatchTransaction(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	w := m.watch(t)
	w.create(t, watchRange("a", "n"))
	w.expect(t, "#0 created rev=1")
	m.must(t, txn(nil, ops(put("c", "1"), put("a", "1"), put("z", "1"), put("b", "1")), nil), "rev=2 then"+strings.Repeat(" {rev=2 put}", 4))
	w.expect(t, "#0 rev=2 put c=1@2/2/1, put a=1@2/2/1, put b=1@2/2/1")
	m.must(t, txn(nil, ops(put("d", "1"), delRange("a", "c"), txn(nil, ops(put("e", "1")), nil)), nil),
		"rev=3 then {rev=3 put} {rev=3 deleted=2} {then {rev=3 put}}")
	w.expect(t, "#0 rev=3 put d=1@3/3/1, del a@3, del b@3, put e=1@3/3/1")
	m.must(t, delRange("\x00", "\x00"), "rev=4 deleted=4")
	w.expect(t, "#0 rev=4 del c@4, del d@4, del e@4")

	w.create(t, fromRev(2, watchRange("a", "n")))
	w.expect(t, "#1 created rev=4")
	require.Equal(t, "put c=1@2/2/1, put a=1@2/2/1, put b=1@2/2/1, "+
		"put d=1@3/3/1, del a@3, del b@3, put e=1@3/3/1, del c@4, del d@4, del e@4", w.events(t, 1, 10))
}

func TestWatchRanges(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.must(t, put("a", "1"), "rev=2")
	m.must(t, put("b", "1"), "rev=3")
	m.must(t, put("bb", "1"), "rev=4")
	m.must(t, put("c", "1"), "rev=5")
	m.must(t, put("\x00", "1"), "rev=6")
	const (
		onA  = "put a=1@2/2/1"
		onB  = "put b=1@3/3/1"
		onBB = "put bb=1@4/4/1"
		onC  = "put c=1@5/5/1"
		on0  = "put \\0=1@6/6/1"
	)
	for _, c := range []struct {
		name string
		req  *pb.WatchCreateRequest
		want []string
	}{
		{"one key", watchKey("b"), []string{onB}},
		{"an interval is half open", watchRange("b", "c"), []string{onB, onBB}},
		{"from a key on", watchRange("b", "\x00"), []string{onB, onBB, onC}},
		{"everything", watchRange("\x00", "\x00"), []string{onA, onB, onBB, onC, on0}},
		{"no key is the key \\0", watchKey(""), []string{on0}},
		{"no key and no end is everything", watchRange("", "\x00"), []string{onA, onB, onBB, onC, on0}},
	} {
		t.Run(c.name, func(t *testing.T) {
			registerCase(t)
			w := m.watch(t)
			w.create(t, fromRev(1, c.req))
			w.expect(t, "#0 created rev=6")
			require.Equal(t, strings.Join(c.want, ", "), w.events(t, 0, len(c.want)))
		})
	}
	const empty = `#-1 created canceled rev=6 "mvcc: watcher range is empty"`
	for name, req := range map[string]*pb.WatchCreateRequest{
		"an empty interval": watchRange("b", "b"), "a reversed interval": watchRange("c", "b"),
	} {
		t.Run(name, func(t *testing.T) {
			registerCase(t)
			w := m.watch(t)
			w.create(t, req)
			w.expect(t, empty)
			w.create(t, watchKey("a"))
			w.expect(t, "#0 created rev=6")
		})
	}
}

func TestWatchStart(t *testing.T) {
	t.Parallel()
	m := start(t)
	for i := range 4 { // Up to revision 5.
		m.must(t, put("k", fmt.Sprint(i)), fmt.Sprintf("rev=%d", i+2))
	}
	t.Run("in the past", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(3, watchKey("k")))
		w.expect(t, "#0 created rev=5")
		require.Equal(t, "put k=1@2/3/2, put k=2@2/4/3, put k=3@2/5/4", w.events(t, 0, 3))
	})
	t.Run("at the present revision", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(5, watchKey("k")))
		w.expect(t, "#0 created rev=5", "#0 rev=5 put k=3@2/5/4")
	})
	t.Run("at a revision below zero", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(-1, watchKey("k")))
		w.expect(t, `#-1 created canceled rev=5 "etcdserver: mvcc: required revision has been compacted"`)
	})
	t.Run("in the future", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(8, watchKey("k")))
		w.expect(t, "#0 created rev=5")
		w.requestProgress(t) // No response, because the watch has not reached its start revision.
		// Send an invalid watch request. Once the server has refused it, the server must also have read the progress
		// request above.
		w.create(t, watchRange("k", "k"))
		w.expect(t, `#-1 created canceled rev=5 "mvcc: watcher range is empty"`)
		for i := range 4 { // Up to revision 9.
			m.must(t, put("k", fmt.Sprint(i+4)), fmt.Sprintf("rev=%d", i+6))
		}
		require.Equal(t, "put k=6@2/8/7, put k=7@2/9/8", w.events(t, 0, 2))
		w.requestProgress(t)
		w.expect(t, "#-1 rev=9 progress")
	})
	t.Run("in the past and on", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(8, watchKey("k")))
		w.expect(t, "#0 created rev=9")
		m.must(t, put("k", "8"), "rev=10")
		require.Equal(t, "put k=6@2/8/7, put k=7@2/9/8, put k=8@2/10/9", w.events(t, 0, 3))
	})
}

func TestWatchIDs(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	w := m.watch(t)
	withID := func(id int64, key string) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: b(key), WatchId: id}
	}
	w.create(t, withID(1, "a"))
	w.expect(t, "#1 created rev=1")
	w.create(t, watchKey("b"))
	w.expect(t, "#0 created rev=1")
	w.create(t, watchKey("c")) // ID 1 is taken, so the server skips it.
	w.expect(t, "#2 created rev=1")
	w.create(t, withID(1, "d"))
	w.expect(t, `#-1 created canceled rev=1 "mvcc: duplicate watch ID provided on the WatchStream"`)
	w.create(t, withID(1<<40, "d"))
	w.expect(t, "#1099511627776 created rev=1")

	// The watch that first took ID 1 still works.
	m.must(t, put("a", "1"), "rev=2")
	w.expect(t, "#1 rev=2 put a=1@2/2/1")
	m.must(t, put("d", "1"), "rev=3")
	w.expect(t, "#1099511627776 rev=3 put d=1@3/3/1")

	// Cancelling an unknown ID gets no response, so the next response belongs to the second cancel request.
	w.cancel(t, 77)
	w.cancel(t, 1)
	w.expect(t, "#1 canceled rev=3")
	w.cancel(t, 1)
	m.must(t, put("a", "2"), "rev=4")
	m.must(t, put("b", "1"), "rev=5")
	w.expect(t, "#0 rev=5 put b=1@5/5/1")

	// The ID of a canceled watch can be used again.
	w.create(t, withID(1, "a"))
	w.expect(t, "#1 created rev=5")
	m.must(t, put("a", "3"), "rev=6")
	w.expect(t, "#1 rev=6 put a=3@2/6/3")

	// Another stream has ids of its own.
	w = m.watch(t)
	w.create(t, watchKey("a"))
	w.expect(t, "#0 created rev=6")
}

// Many watches share a stream, and each gets only its own events.
func TestWatchMany(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	w := m.watch(t)
	const watches = 200
	for i := range watches {
		w.create(t, watchKey(fmt.Sprintf("k%03d", i)))
		w.expect(t, fmt.Sprintf("#%d created rev=1", i))
	}
	want := map[string]int{}
	got := map[string]int{}
	for round := range 2 {
		for i := range watches {
			key := fmt.Sprintf("k%03d", i)
			rev := 2 + round*watches + i
			m.must(t, put(key, "x"), fmt.Sprintf("rev=%d", rev))
			want[fmt.Sprintf("#%d put %s=x@%d/%d/%d", i, key, 2+i, rev, round+1)]++
		}
	}
	// Ignore the revision in each response's header. If the stream lags behind the puts, that revision is higher
	// than the revisions of the response's events.
	for n := 0; n < 2*watches; {
		r := w.next(t)
		require.NotEmpty(t, r.Events, m.renderWatch(r))
		for _, e := range r.Events {
			got[fmt.Sprintf("#%d %s", r.WatchId, renderEvents([]*mvccpb.Event{e}))]++
			n++
		}
	}
	require.Equal(t, want, got)

	// All watches of a key get the same event.
	w = m.watch(t)
	for i := range watches {
		w.create(t, watchKey("all"))
		w.expect(t, fmt.Sprintf("#%d created rev=401", i))
	}
	m.must(t, put("all", "x"), "rev=402")
	ids := map[int64]bool{}
	for range watches {
		r := w.next(t)
		require.Equal(t, "put all=x@402/402/1", renderEvents(r.Events))
		ids[r.WatchId] = true
	}
	require.Len(t, ids, watches)
}

func TestWatchPrevKV(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	m.must(t, put("k", "1"), "rev=2")
	w := m.watch(t)
	w.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), PrevKv: true})
	w.expect(t, "#0 created rev=2")
	m.must(t, put("k", "2"), "rev=3")
	w.expect(t, "#0 rev=3 put k=2@2/3/2 was k=1@2/2/1")
	m.must(t, del("k"), "rev=4 deleted=1")
	w.expect(t, "#0 rev=4 del k@4 was k=2@2/3/2")
	m.must(t, put("k", "3"), "rev=5")
	w.expect(t, "#0 rev=5 put k=3@5/5/1")
	m.must(t, txn(nil, ops(put("l", "1"), put("k", "4")), nil), "rev=6 then {rev=6 put} {rev=6 put}")
	w.expect(t, "#0 rev=6 put l=1@6/6/1, put k=4@5/6/2 was k=3@5/5/1")

	// An event has no PrevKv if the previous version has been compacted.
	m.must(t, put("k", "5"), "rev=7")
	m.must(t, &pb.CompactionRequest{Revision: 6, Physical: true}, "rev=7")
	w = m.watch(t)
	w.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), PrevKv: true, StartRevision: 6})
	w.expect(t, "#0 created rev=7")
	require.Equal(t, "put l=1@6/6/1, put k=4@5/6/2, put k=5@5/7/3 was k=4@5/6/2", w.events(t, 0, 3))
}

func TestWatchFilters(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	const (
		noPut    = pb.WatchCreateRequest_NOPUT
		noDelete = pb.WatchCreateRequest_NODELETE
	)
	deletions := m.watch(t)
	puts := m.watch(t)
	nothing := m.watch(t)
	deletions.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), Filters: []pb.WatchCreateRequest_FilterType{noPut}})
	puts.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), Filters: []pb.WatchCreateRequest_FilterType{noDelete}, PrevKv: true})
	nothing.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), Filters: []pb.WatchCreateRequest_FilterType{noPut, noDelete}})
	for _, w := range []*watchStream{deletions, puts, nothing} {
		w.expect(t, "#0 created rev=1")
	}
	m.must(t, put("k", "1"), "rev=2")
	m.must(t, del("k"), "rev=3 deleted=1")
	m.must(t, txn(nil, ops(put("k", "2"), put("l", "2")), nil), "rev=4 then {rev=4 put} {rev=4 put}")
	m.must(t, txn(nil, ops(put("k", "3"), del("l")), nil), "rev=5 then {rev=5 put} {rev=5 deleted=1}")

	require.Equal(t, "del k@3, del l@5", deletions.events(t, 0, 2))
	require.Equal(t, "put k=1@2/2/1, put k=2@4/4/1, put l=2@4/4/1, put k=3@4/5/2 was k=2@4/4/1", puts.events(t, 0, 4))
	nothing.requestProgress(t)
	nothing.expect(t, "#-1 rev=5 progress")

	// Filters apply to past events too.
	deletions.create(t, &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("z"), StartRevision: 1, Filters: []pb.WatchCreateRequest_FilterType{noPut}})
	deletions.expect(t, "#1 created rev=5")
	require.Equal(t, "del k@3, del l@5", deletions.events(t, 1, 2))
}

func TestWatchCompacted(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.fixture(t) // e was put at 12 and deleted at 13.
	live := m.watch(t)
	live.create(t, watchRange("a", "z"))
	live.expect(t, "#0 created rev=13")
	m.must(t, &pb.CompactionRequest{Revision: 13, Physical: true}, "rev=13")

	t.Run("a start before the compaction", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(12, watchRange("a", "z")))
		w.expect(t, "#0 created rev=13", "#0 canceled compacted=13")
		// The stream stays usable.
		w.create(t, fromRev(13, watchKey("e")))
		w.expect(t, "#1 created rev=13", "#1 rev=13 del e@13")
	})
	t.Run("a start long before it", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(1, watchKey("nothing")))
		w.expect(t, "#0 created rev=13", "#0 canceled compacted=13")
	})
	t.Run("a start at it, where a deletion lies", func(t *testing.T) {
		registerCase(t)
		w := m.watch(t)
		w.create(t, fromRev(13, watchRange("a", "z")))
		w.expect(t, "#0 created rev=13", "#0 rev=13 del e@13")
	})
	t.Run("a watch that had begun", func(t *testing.T) {
		registerCase(t)
		m.must(t, put("a", "new"), "rev=14")
		live.expect(t, "#0 rev=14 put a=new@10/14/2")
	})
}

func TestWatchProgressNotify(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t, "--watch-progress-notify-interval=100ms")
	w := m.watch(t)
	w.create(t, &pb.WatchCreateRequest{Key: b("k"), WatchId: 1}) // This watch does not ask for progress, and gets none.
	w.expect(t, "#1 created rev=1")
	w.create(t, &pb.WatchCreateRequest{Key: b("k"), ProgressNotify: true})
	w.expect(t, "#0 created rev=1")
	w.expect(t, "#0 rev=1 progress", "#0 rev=1 progress")

	// The reported progress also advances with writes to keys that are not watched.
	m.must(t, put("other", "1"), "rev=2")
	for m.renderWatch(w.next(t)) == "#0 rev=1 progress" { // Skip notifications that were already in flight.
	}
	w.expect(t, "#0 rev=2 progress")
}

func TestWatchRequestProgress(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	w := m.watch(t)
	w.create(t, watchKey("a"))
	w.create(t, watchKey("b"))
	w.expect(t, "#0 created rev=1", "#1 created rev=1")
	w.requestProgress(t)
	w.expect(t, "#-1 rev=1 progress")
	m.must(t, put("other", "1"), "rev=2")
	w.requestProgress(t)
	w.expect(t, "#-1 rev=2 progress")
	m.must(t, put("a", "1"), "rev=3")
	w.requestProgress(t)
	w.expect(t, "#0 rev=3 put a=1@3/3/1", "#-1 rev=3 progress")

	// A watch that starts in the past gets progress too, once it has received its past events.
	w.create(t, fromRev(2, watchKey("other")))
	w.expect(t, "#2 created rev=3", "#2 rev=3 put other=1@2/2/1")
	w.requestProgress(t)
	w.expect(t, "#-1 rev=3 progress")
}

// A progress notification promises that every event up to its revision has been sent. In this test every revision
// changes a watched key, so each notification can be checked against the last event received.
func TestWatchProgressNeverRunsAhead(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	const (
		writers = 4
		writes  = 250
	)
	w := m.watch(t)
	w.create(t, watchRange("k", "l"))
	w.expect(t, "#0 created rev=1")

	var g errgroup.Group
	kv := pb.NewKVClient(m.conn)
	for i := range writers {
		g.Go(func() error {
			for range writes {
				if _, err := kv.Put(t.Context(), put(fmt.Sprintf("k%d", i), "x")); err != nil {
					return err
				}
			}
			return nil
		})
	}
	last := int64(1)
	notified := 0
	for last < 1+writers*writes || notified == 0 {
		w.requestProgress(t)
		r := w.next(t)
		for _, e := range r.Events {
			require.Equal(t, last+1, e.Kv.ModRevision, "no revision is left out")
			last = e.Kv.ModRevision
		}
		if len(r.Events) == 0 {
			require.LessOrEqual(t, r.Header.Revision, last, "progress runs ahead of events")
			notified++
		}
	}
	require.NoError(t, g.Wait())
	require.Positive(t, notified)
}

// With Fragment set, a large response is split. All parts but the last are marked as fragments.
func TestWatchFragment(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	const (
		keys = 3
		size = 450 << 10
	)
	big := string(make([]byte, size))
	var write []*pb.RequestOp
	for i := range keys {
		write = append(write, op(put(fmt.Sprintf("k%d", i), big)))
	}
	m.must(t, txn(nil, write, nil), "rev=2 then"+strings.Repeat(" {rev=2 put}", keys))
	whole := m.watch(t)
	parts := m.watch(t)
	whole.create(t, &pb.WatchCreateRequest{Key: b("k"), RangeEnd: b("l"), PrevKv: true})
	whole.expect(t, "#0 created rev=2")
	parts.create(t, &pb.WatchCreateRequest{Key: b("k"), RangeEnd: b("l"), PrevKv: true, Fragment: true})
	parts.expect(t, "#0 created rev=2")

	// Overwrite the keys. The events include the previous values, so together they exceed 2 MiB.
	m.must(t, txn(nil, write, nil), "rev=3 then"+strings.Repeat(" {rev=3 put}", keys))
	want := m.renderWatch(whole.next(t))
	require.Equal(t, keys, strings.Count(want, "put"), want)

	var events []*mvccpb.Event
	for fragment := true; fragment; {
		r := parts.next(t)
		events = append(events, r.Events...)
		require.Equal(t, int64(3), r.Header.Revision)
		fragment = r.Fragment
		require.Equal(t, len(events) < keys, fragment, "all but the last are marked")
	}
	require.Equal(t, want, "#0 rev=3 "+renderEvents(events))

	// A small response is not split.
	m.must(t, put("k", "1"), "rev=4")
	parts.expect(t, "#0 rev=4 put k=1@4/4/1")
}

// A watcher that stops reading loses no events.
func TestWatchSlowReader(t *testing.T) {
	t.Parallel()
	registerCase(t)
	m := start(t)
	// The watcher has a separate connection, and reads nothing until the writes are done. The events overflow that
	// connection's flow-control window.
	slow := *m
	slow.connect(t)
	stream, err := pb.NewWatchClient(slow.conn).Watch(t.Context())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchRange("k", "l")}}))
	r, err := stream.Recv()
	require.NoError(t, err)
	require.True(t, r.Created)

	const (
		writes = 200
		size   = 64 << 10
	)
	value := string(make([]byte, size))
	for i := range writes {
		m.must(t, put("k", value), fmt.Sprintf("rev=%d", i+2))
	}
	for rev := int64(2); rev < writes+2; {
		r, err := stream.Recv()
		require.NoError(t, err)
		for _, e := range r.Events {
			require.Equal(t, rev, e.Kv.ModRevision)
			require.Len(t, e.Kv.Value, size)
			rev++
		}
	}
}
