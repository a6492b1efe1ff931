package sequence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/sim"
)

const (
	// checkEvery is the number of steps between two comparisons of the watches' events. The events are also compared
	// before each compaction.
	checkEvery = 100
	// traceSteps is the number of recent steps to print when the servers' responses differ.
	traceSteps = 20
)

// runner sends a sequence to several systems. The first system is the reference.
type runner struct {
	systems []*system
	// model is used only to predict how many events a watch must get. The expected contents of the events come
	// from the reference system.
	model *sim.Model
	// compactions holds every revision at which the store was compacted.
	compactions map[int64]bool
	watches     map[int]*watchState

	mu    sync.Mutex // guards tally
	tally tally
}

// watchState describes one watch. The test opens the same watch on each of the servers that it compares.
type watchState struct {
	number, streamIndex int
	req                 *pb.WatchCreateRequest
	// next is the lowest revision whose events have not been compared yet.
	next int64
	// startCompacted is set if the watch began below the compacted revision.
	startCompacted bool
	// lost is set if etcd cancelled the watch because its unsent events were compacted. Lost watches are not compared.
	lost bool
}

// difference describes how a system's response differs from the reference's.
type difference struct {
	step      int
	system    string
	text      string
	want, got string
	trace     []string
}

func (d *difference) String() string {
	return fmt.Sprintf("step %d: %s\netcd: %s\n%s: %s\nbefore it:\n%s",
		d.step, d.text, d.want, d.system, d.got, strings.Join(d.trace, "\n"))
}

func newRunner(t *testing.T, kinds []kind) *runner {
	t.Helper()
	r, err := startRunner(t.Context(), kinds, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func startRunner(ctx context.Context, kinds []kind, folder string) (*runner, error) {
	r := &runner{
		systems: make([]*system, len(kinds)), model: sim.NewModel(),
		compactions: map[int64]bool{}, watches: map[int]*watchState{},
	}
	errs := make([]error, len(kinds))
	var all sync.WaitGroup
	for i, k := range kinds {
		all.Go(func() { r.systems[i], errs[i] = open(ctx, k, folder) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		r.systems = slices.DeleteFunc(r.systems, func(s *system) bool { return s == nil })
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *runner) close() {
	for _, s := range r.systems {
		_ = s.close() // All checks are done, so the error does not matter.
	}
	r.systems = nil
}

// each calls do for every system concurrently.
func (r *runner) each(do func(i int, s *system) error) error {
	errs := make([]error, len(r.systems))
	var all sync.WaitGroup
	for i, s := range r.systems {
		all.Go(func() { errs[i] = do(i, s) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// run sends the steps to all servers, and returns the first difference between their responses. It returns an error if
// a server violates a guarantee of the API.
func (r *runner) run(ctx context.Context, steps []step) (*difference, error) {
	var trace []string
	complete := func(i int, d *difference, err error) (*difference, error) {
		if d != nil {
			d.step = i
			d.trace = trace
		}
		if err != nil {
			var logs strings.Builder
			for _, s := range r.systems {
				logs.WriteString(s.logs())
			}
			err = fmt.Errorf("step %d: %w\nthe last steps:\n%s\n%s", i, err, strings.Join(trace, "\n"), logs.String())
		}
		return d, err
	}
	for i, s := range steps {
		_, compacts := s.req.(*pb.CompactionRequest)
		if compacts || i%checkEvery == checkEvery-1 {
			if d, err := r.compareWatchEvents(ctx); d != nil || err != nil {
				return complete(i, d, err)
			}
		}
		if trace = append(trace, fmt.Sprintf("%5d %v", i, s)); len(trace) > traceSteps {
			trace = trace[1:]
		}
		if d, err := r.step(ctx, s); d != nil || err != nil {
			return complete(i, d, err)
		}
	}
	d, err := r.compareWatchEvents(ctx)
	if d == nil && err == nil {
		d, err = r.compareHashes(ctx)
	}
	for _, s := range r.systems {
		r.tally.lagWaits += s.lagWaits
	}
	return complete(len(steps)-1, d, err)
}

// step sends one request to all systems and compares their responses.
func (r *runner) step(ctx context.Context, st step) (*difference, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if r.shouldSkip(st) {
		return nil, nil
	}
	answers := make([]answer, len(r.systems))
	if err := r.each(func(i int, s *system) error {
		if st.local() {
			// Lease changes do not advance the revision, so an etcd member can be at the current revision and still
			// have stale leases. Force a linearizable read before a lease request.
			if err := s.waitForRevision(ctx, s.memberFor(st), r.model.Revision(), s.allowEtcdQuirks && usesLeases(st)); err != nil {
				return err
			}
		}
		answers[i] = normalize(st.req, s.do(ctx, st))
		return nil
	}); err != nil {
		return nil, err
	}
	r.tally.requests++
	if answers[0].err != nil {
		r.tally.errors++
	}
	for i, s := range r.systems[1:] {
		if got := answers[i+1]; !got.equal(answers[0]) {
			return &difference{system: s.name, text: st.String(), want: answers[0].String(), got: got.String()}, nil
		}
	}
	return nil, r.updateModel(st, answers[0])
}

// usesLeases reports whether a step reads or renews leases.
func usesLeases(st step) bool {
	switch st.req.(type) {
	case *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.LeaseKeepAliveRequest:
		return true
	default:
		return false
	}
}

// shouldSkip reports whether a step must be skipped.
func (r *runner) shouldSkip(st step) bool {
	switch req := st.req.(type) {
	case *pb.HashKVRequest:
		// Skip HashKV at the revision of a compaction; see exception 6 in doc.go.
		return r.compactions[req.Revision] || (req.Revision == 0 && r.compactions[r.model.Revision()])
	case *pb.WatchCancelRequest:
		// A watch that was refused cannot be cancelled.
		return r.watches[st.watch] == nil
	default:
		return false
	}
}

// updateModel updates the model and the set of open watches from etcd's response to a step.
func (r *runner) updateModel(st step, a answer) error {
	switch req := st.req.(type) {
	case *pb.HashKVRequest:
		r.tally.hashes++
	case *pb.WatchCreateRequest:
		if resp := a.resp.(*pb.WatchResponse); !resp.Canceled {
			r.tally.watches++
			r.watches[st.watch] = &watchState{
				number: st.watch, streamIndex: st.streamIndex, req: req,
				next: firstRevisionOf(req, r.model.Revision()), startCompacted: req.StartRevision != 0 && req.StartRevision < r.model.Compacted(),
			}
		}
	case *pb.WatchCancelRequest:
		delete(r.watches, st.watch)
	}
	if st.op == nil || st.stream { // Skip RangeStreams: the model cannot predict which are refused.
		return nil
	}
	res, err := r.model.Do(st.op)
	if (err != nil) != (a.err != nil) {
		return fmt.Errorf("%v: the model says %w, etcd says %w", st, err, a.err)
	}
	if err == nil && revisionOf(a.resp) != res.Revision {
		return fmt.Errorf("%v: the model says revision %d, etcd says %v", st, res.Revision, a)
	}
	if _, ok := st.op.(*evaluate.Compact); ok && err == nil {
		r.compactions[r.model.Compacted()] = true
	}
	return nil
}

// firstRevisionOf returns the first revision whose events a new watch receives.
func firstRevisionOf(req *pb.WatchCreateRequest, head int64) int64 {
	if req.StartRevision == 0 {
		return head + 1
	}
	return req.StartRevision
}

func revisionOf(resp proto.Message) int64 {
	h, ok := resp.(interface{ GetHeader() *pb.ResponseHeader })
	if !ok {
		return 0
	}
	return h.GetHeader().GetRevision()
}

// compareWatchEvents waits until every watch has received all events up to the current revision, and then compares
// the events.
func (r *runner) compareWatchEvents(ctx context.Context) (*difference, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	head := r.model.Revision()
	want := map[int][]*mvccpb.Event{}
	for _, w := range r.watches {
		if !w.startCompacted && !w.lost {
			events, err := r.model.Changes(w.req.Key, w.req.RangeEnd, min(w.next, head+1), head)
			if err != nil {
				return nil, fmt.Errorf("watch number %d from %d: %w", w.number, w.next, err)
			}
			want[w.number] = filter(events, w)
		}
	}
	got := make([]map[int][]*mvccpb.Event, len(r.systems))
	for i := range got {
		got[i] = map[int][]*mvccpb.Event{}
	}
	ends := make([]map[int]string, len(r.systems))
	if err := r.each(func(i int, s *system) error {
		ends[i] = map[int]string{}
		return s.collect(ctx, r, head, want, got[i], ends[i])
	}); err != nil {
		return nil, err
	}
	for _, number := range sortedNumbers(r.watches) {
		w := r.watches[number]
		if !w.lost && r.isLost(w) {
			w.lost = true
			r.tally.lost++
		}
		if w.lost {
			continue
		}
		for i, s := range r.systems {
			text := fmt.Sprintf("watch number %d on stream %d, %v: events from %d to %d", number, w.streamIndex, w.req, w.next, head)
			if !sameEvents(got[i][number], got[0][number]) || ends[i][number] != ends[0][number] {
				return &difference{
					system: s.name, text: text,
					want: sim.FormatEvents(got[0][number], true) + ends[0][number],
					got:  sim.FormatEvents(got[i][number], true) + ends[i][number],
				}, nil
			}
		}
		if !w.startCompacted && len(got[0][number]) != len(want[number]) {
			return nil, fmt.Errorf("watch number %d: the model says\n%s\netcd says\n%s", number,
				sim.FormatEvents(want[number], true), sim.FormatEvents(got[0][number], true))
		}
		r.tally.events += len(got[0][number])
		if w.startCompacted && ends[0][number] != "" {
			r.tally.canceled++
		}
		w.next = max(w.next, head+1)
	}
	return nil, nil
}

// isLost reports whether any etcd server cancelled w before w received its first event or progress notification.
func (r *runner) isLost(w *watchState) bool {
	for i, s := range r.systems {
		if in := s.watchStreams[w.streamIndex].inbox(w.number); !w.startCompacted && in.cancelResp != nil && !in.synced && (i == 0 || s.allowEtcdQuirks) {
			return true
		}
	}
	return false
}

func sortedNumbers(watches map[int]*watchState) []int {
	var numbers []int
	for n := range watches {
		numbers = append(numbers, n)
	}
	slices.Sort(numbers)
	return numbers
}

func sameEvents(a, b []*mvccpb.Event) bool {
	return slices.EqualFunc(a, b, func(x, y *mvccpb.Event) bool { return proto.Equal(x, y) })
}

// filter removes the events that a watch did not ask for.
func filter(events []*mvccpb.Event, w *watchState) []*mvccpb.Event {
	return slices.DeleteFunc(events, func(e *mvccpb.Event) bool {
		return (slices.Contains(w.req.Filters, pb.WatchCreateRequest_NOPUT) && e.Type == mvccpb.Event_PUT) ||
			(slices.Contains(w.req.Filters, pb.WatchCreateRequest_NODELETE) && e.Type == mvccpb.Event_DELETE)
	})
}

// collect waits until all watches on s have received their events. It also requests progress notifications and checks
// them.
func (s *system) collect(
	ctx context.Context, r *runner, head int64, want, got map[int][]*mvccpb.Event, ends map[int]string,
) error {
	for n, ws := range s.watchStreams {
		mine := map[int]*watchState{}
		quiet := true
		for number, w := range r.watches {
			if w.streamIndex == n {
				mine[number] = w
				quiet = quiet && !w.startCompacted && !w.lost && w.req.StartRevision <= head
			}
		}
		// Send a progress request without waiting for the events to arrive. This tests that the progress notification
		// does not overtake the events.
		ask := quiet && len(mine) > 0
		if ask {
			if err := ws.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{
				ProgressRequest: &pb.WatchProgressRequest{},
			}}); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
		var missing string
		if err := ws.waitUntil(ctx, func() bool {
			missing = ""
			for number, w := range mine {
				in := ws.byNumber[number]
				if w.lost || (!w.startCompacted && in.cancelResp != nil) {
					continue
				}
				if (w.startCompacted && in.cancelResp == nil) || (!w.startCompacted && (in.partial || len(in.events) < len(want[number]))) {
					missing = fmt.Sprintf("watch number %d has %d events of %d, ended %t", number, len(in.events), len(want[number]), in.cancelResp != nil)
					return false
				}
			}
			return true
		}); err != nil {
			return fmt.Errorf("%s, stream %d: %s: %w", s.name, n, missing, err)
		}
		if ask {
			if err := s.awaitProgress(ctx, ws, head); err != nil {
				return fmt.Errorf("%s, stream %d: %w", s.name, n, err)
			}
		}
		if err := ws.checkNotifications(mine, head, want); err != nil {
			return fmt.Errorf("%s, stream %d: %w", s.name, n, err)
		}
		ws.mu.Lock()
		for number := range mine {
			in := ws.byNumber[number]
			got[number] = in.events
			in.synced = in.synced || ask || len(in.events) > 0
			in.dropped += len(in.events)
			in.events = nil
			if in.cancelResp != nil {
				ends[number] = normalize(nil, answer{resp: proto.Clone(in.cancelResp)}).String()
			}
		}
		r.count(len(ws.notifications), ws.fragments)
		ws.notifications = nil
		ws.fragments = 0
		ws.mu.Unlock()
	}
	return nil
}

// count adds to r.tally. It is safe for concurrent use.
func (r *runner) count(notifications, fragments int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tally.progress += notifications
	r.tally.fragments += fragments
}

// awaitProgress requests progress until the stream reports the given head revision. A lagging member may report an
// earlier revision first.
func (s *system) awaitProgress(ctx context.Context, ws *watchStream, head int64) error {
	for {
		ws.mu.Lock()
		known := ws.progress
		ws.mu.Unlock()
		if known >= head {
			return nil
		}
		select {
		case <-ws.changed:
			continue
		case <-s.clk.After(50 * pollInterval):
		case <-ctx.Done():
			return fmt.Errorf("progress reached revision %d, want %d", known, head)
		}
		if err := ws.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{
			ProgressRequest: &pb.WatchProgressRequest{},
		}}); err != nil {
			return err
		}
	}
}

// checkNotifications checks that no progress notification arrived before the events that it covers.
func (ws *watchStream) checkNotifications(mine map[int]*watchState, head int64, want map[int][]*mvccpb.Event) error {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, n := range ws.notifications {
		if n.revision > head {
			return fmt.Errorf("progress reports revision %d, but the last revision is %d", n.revision, head)
		}
		for number, had := range n.eventCounts {
			w := mine[number]
			if w == nil || w.startCompacted || w.lost {
				continue // The watch was cancelled, or is about to be.
			}
			in := ws.byNumber[number]
			must := in.dropped
			for _, e := range in.events {
				if e.Kv.ModRevision <= n.revision {
					must++
				}
			}
			if had < must {
				return fmt.Errorf("progress reports revision %d while watch number %d has only %d of %d events", n.revision, number, had, must)
			}
		}
	}
	return nil
}

// compareHashes checks that all members of all systems return the same HashKV.
func (r *runner) compareHashes(ctx context.Context) (*difference, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if r.compactions[r.model.Revision()] {
		return nil, nil
	}
	st := step{req: &pb.HashKVRequest{}}
	for st.member = range 3 {
		if d, err := r.step(ctx, st); d != nil || err != nil {
			return d, err
		}
	}
	return nil, nil
}
