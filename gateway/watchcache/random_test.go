package watchcache

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

var (
	seedFlag  = flag.Uint64("watchcache.seed", 0, "first seed of TestRandom; 0 picks one")
	roundFlag = flag.Int("watchcache.rounds", 6, "how many seeds TestRandom runs")
)

// TestRandom adds, removes and pauses watchers at random. Meanwhile a writer makes bursts of changes, compacts the
// store, and simulates restores.
//
// Each watcher must receive all its events once, in order, in whole revisions, and with the right previous values.
// Progress must never overtake events or decrease.
func TestRandom(t *testing.T) {
	first := *seedFlag
	if first == 0 {
		first = seeds.First()
	}
	for i := range *roundFlag {
		seed := first + uint64(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Logf("replay: go test ./gateway/watchcache -run TestRandom -watchcache.seed=%d -watchcache.rounds=1", seed)
			randomRound(t, seed)
		})
	}
}

func randomRound(t *testing.T, seed uint64) {
	t.Helper()
	rnd := rand.New(rand.NewPCG(seed, 0))
	pick := func(values ...int) int { return values[rnd.IntN(len(values))] }
	cfg := Config{
		WindowBytes:      int64(pick(0, 1, 3_000, 30_000)),
		PreviousBytes:    pick(0, 1, 5_000),
		MaxPendingEvents: pick(0, 1, 7, 50),
		MaxStoreReads:    pick(1, 4),
		ChunkEvents:      pick(0, 1, 10),
		ChunkRevisions:   int64(pick(0, 5, 100)),
		MaxRevisionBytes: pick(0, 1, 3*eventOverhead),
	}
	t.Logf("%+v", cfg)
	hub := NewHub(cfg)
	store := newFakeStore()
	hub.Start(store, 1)
	defer hub.Close()

	const (
		clients   = 8
		revisions = 1500
	)
	m := &model{store: store, revisionChanged: make(chan struct{})}
	var g errgroup.Group
	for i := range clients {
		c := &client{
			m: m, hub: hub, stream: hub.NewStream(),
			rnd: rand.New(rand.NewPCG(seed, uint64(i)+1)), watches: map[*Watcher]*watcherState{},
		}
		g.Go(func() error {
			defer c.stream.Close()
			return c.run(t.Context())
		})
	}
	m.write(hub, rnd, revisions)
	require.NoError(t, g.Wait())
	require.Zero(t, hub.watchers.Load())
	require.Zero(t, hub.behind.Load())
	require.Zero(t, hub.pending.Load())
	hub.Close()
	require.Zero(t, store.views.Load())
	hub.mu.Lock()
	defer hub.mu.Unlock()
	require.True(t, hub.index.empty())
	t.Logf("%d events given, %d overruns, %d chunks from the window, %d from the store, %d previous values read",
		hub.sent.Load(), hub.overruns.Load(), hub.caughtUpWindow.Load(), hub.caughtUpStore.Load(), hub.prevKVReads.Load())
}

// model is the state of the test's writer. The clients check their events against it.
type model struct {
	store           *fakeStore
	mu              sync.Mutex
	revisionChanged chan struct{} // closed and replaced when the revision has grown
	done            bool
}

// awaitRevision waits until the store has reached revision, or the writer has finished.
func (m *model) awaitRevision(revision int64) {
	for {
		m.mu.Lock()
		changed := m.revisionChanged
		done := m.done
		m.mu.Unlock()
		if done || m.store.Revision() >= revision {
			return
		}
		<-changed
	}
}

func (m *model) finished() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.done
}

// broadcast wakes the callers of awaitRevision. It is called when the revision has grown or the writer has finished.
func (m *model) broadcast(done bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.revisionChanged)
	m.revisionChanged = make(chan struct{})
	m.done = done
}

func randomKey(rnd *rand.Rand) string { return fmt.Sprintf("k%02d", rnd.IntN(20)) }

// publishBulk publishes events revision by revision, and turns some of their deletions into bulk deletes.
func publishBulk(hub *Hub, rnd *rand.Rand, events []*mvccpb.Event) {
	for len(events) > 0 {
		rev := events[0].Kv.ModRevision
		n := 1
		for n < len(events) && events[n].Kv.ModRevision == rev {
			n++
		}
		var rest []*mvccpb.Event
		var spans []mvcc.Span
		for _, e := range events[:n] {
			if e.Type == mvccpb.Event_DELETE && rnd.IntN(4) > 0 {
				spans = append(spans, mvcc.SpanOf(e.Kv.Key, nil))
			} else {
				rest = append(rest, e)
			}
		}
		if len(spans) == 0 {
			hub.Publish(rest, rev)
		} else {
			hub.PublishBulk(rest, spans, rev)
		}
		events = events[n:]
	}
}

func (m *model) write(hub *Hub, rnd *rand.Rand, revisions int64) {
	for m.store.Revision() < revisions {
		var events []*mvccpb.Event
		for range 1 + rnd.IntN(1+rnd.IntN(4)) {
			var changes []change
			keys := map[string]bool{}
			for range 1 + rnd.IntN(1+rnd.IntN(12)) {
				key := randomKey(rnd)
				value := fmt.Sprint(rnd.Int())
				if rnd.IntN(4) == 0 {
					value = ""
				}
				if !keys[key] {
					changes = append(changes, change{key, value})
				}
				keys[key] = true
			}
			events = append(events, m.store.apply(changes...)...)
		}
		rev := m.store.Revision()
		switch {
		case rnd.IntN(200) == 0:
			hub.Restored(rev)
		case rnd.IntN(10) == 0:
			publishBulk(hub, rnd, events)
		case len(events) > 0:
			hub.Publish(events, rev)
		}
		if rnd.IntN(50) == 0 {
			m.store.compacted.Store(max(m.store.Compacted(), rev-int64(rnd.IntN(100))))
		}
		m.broadcast(false)
		if rnd.IntN(3) == 0 { // Yield only sometimes, so that the writes come in bursts.
			runtime.Gosched()
		}
	}
	m.broadcast(true)
}

// watcherState is the test client's state for one watcher.
type watcherState struct {
	watch Watch
	// pos is the index in the store's history of the first event that the watcher may still receive.
	pos           int
	firstRevision int64
	// progress is the last revision that was reported for the watcher.
	progress int64
}

func (w *watcherState) wants(ev *mvccpb.Event) bool {
	if (ev.Type == mvccpb.Event_DELETE && w.watch.NoDelete) || (ev.Type == mvccpb.Event_PUT && w.watch.NoPut) {
		return false
	}
	return ev.Kv.ModRevision >= w.firstRevision && contains(w.watch.Key, w.watch.End, ev.Kv.Key)
}

// client is a reader in the test. It owns one stream.
type client struct {
	m               *model
	hub             *Hub
	stream          *Stream
	rnd             *rand.Rand
	watches         map[*Watcher]*watcherState
	maxSeenRevision int64
}

func (c *client) run(ctx context.Context) error {
	asked := false
	for {
		final := c.m.finished()
		switch n := c.rnd.IntN(40); {
		case final && !asked:
			c.stream.RequestProgress()
			asked = true
		case final:
		case n < 3 && len(c.watches) < 12:
			if err := c.add(); err != nil {
				return err
			}
		case n == 3:
			for w := range c.watches {
				c.stream.Remove(w)
				delete(c.watches, w)
				break
			}
		case n < 8:
			c.stream.RequestProgress()
		case n == 8: // Act as a slow reader.
			c.m.awaitRevision(c.m.store.Revision() + int64(c.rnd.IntN(300)))
		case n == 9:
			if err := c.checkSynced(); err != nil {
				return err
			}
		}
		var d Delivery
		status, err := c.stream.Next(ctx, &d)
		if err != nil {
			return err
		}
		if status == Ready {
			if err := readLarge(ctx, c.stream, &d); err != nil {
				return err
			}
			if err := c.check(&d); err != nil {
				return fmt.Errorf("%w (delivery up to %d, compacted %d)", err, d.Revision, d.Compacted)
			}
			if d.Watcher == nil && d.Revision >= c.m.store.Revision() && final && asked {
				return nil
			}
			continue
		}
		if final && asked && c.dropsProgress() {
			return nil
		}
		if status == Idle && (final || c.rnd.IntN(2) == 0) {
			// Block on the stream only in the final phase, when a pending progress request is sure to wake it. Before
			// that phase the stream might never wake, so wait at most for the store's next revision.
			if final {
				<-c.stream.Wake()
			} else {
				c.m.awaitRevision(c.m.store.Revision() + 1 - int64(c.rnd.IntN(2)))
			}
		}
	}
}

// dropsProgress reports whether the stream would drop a progress request. A stream drops the request if it
// has no watchers, or if one of its watchers starts at a future revision.
func (c *client) dropsProgress() bool {
	for w := range c.watches {
		if w.start > c.m.store.Revision() {
			return true
		}
	}
	return len(c.watches) == 0
}

func (c *client) add() error {
	rev := c.m.store.Revision()
	w := Watch{Key: []byte(randomKey(c.rnd)), Previous: c.rnd.IntN(2) == 0}
	switch c.rnd.IntN(3) {
	case 0:
	case 1:
		w.End = []byte("\x00")
	default:
		w.End = append([]byte(randomKey(c.rnd)), 'x')
		if string(w.End) <= string(w.Key) {
			w.Key, w.End = w.End, w.Key
		}
	}
	switch c.rnd.IntN(5) {
	case 0, 1:
	case 2:
		w.Start = rev + int64(c.rnd.IntN(20))
	case 3:
		w.Start = max(1, rev-int64(c.rnd.IntN(20)))
	default:
		w.Start = max(1, rev-int64(c.rnd.IntN(500)))
	}
	switch c.rnd.IntN(6) {
	case 0:
		w.NoPut = true
	case 1:
		w.NoDelete = true
	}
	known := &watcherState{watch: w}
	watcher, present, err := c.stream.Add(w)
	if err != nil {
		return err
	}
	if present < rev {
		return fmt.Errorf("created at %d, the store was at %d", present, rev)
	}
	if known.firstRevision = w.Start; known.firstRevision == 0 {
		known.firstRevision = present + 1
	}
	c.watches[watcher] = known
	return nil
}

// pending returns the next event that w should receive.
func (c *client) pending(w *watcherState) *mvccpb.Event {
	history := c.m.store.view()
	for ; w.pos < len(history); w.pos++ {
		if w.wants(history[w.pos]) {
			return history[w.pos]
		}
	}
	return nil
}

func (c *client) check(d *Delivery) error {
	if d.Watcher == nil {
		if d.Revision < c.maxSeenRevision {
			return fmt.Errorf("progress %d is below the shown revision %d", d.Revision, c.maxSeenRevision)
		}
		c.maxSeenRevision = d.Revision
		if len(c.watches) == 0 {
			return fmt.Errorf("progress for a stream without watchers")
		}
		for _, w := range c.watches {
			if err := c.checkProgress(w, d.Revision); err != nil {
				return err
			}
		}
		return nil
	}
	w := c.watches[d.Watcher]
	if w == nil {
		return fmt.Errorf("delivery for a removed watcher")
	}
	if d.Compacted != 0 {
		delete(c.watches, d.Watcher)
		if d.Compacted > c.m.store.Compacted() || max(w.firstRevision, w.progress+1) >= d.Compacted {
			return fmt.Errorf("watch from %d with progress %d was ended by compaction %d", w.firstRevision, w.progress, d.Compacted)
		}
		return nil
	}
	for _, e := range d.Events {
		want := c.pending(w)
		if want == nil {
			return fmt.Errorf("unexpected event %v", e.Plain())
		}
		w.pos++
		if err := c.checkEvent(w, e, want); err != nil {
			return err
		}
	}
	if next := c.pending(w); next != nil && next.Kv.ModRevision <= d.Revision {
		return fmt.Errorf("%v is missing", next)
	}
	if d.Large && len(d.Events) == 0 {
		return nil // The watcher's filters excluded all events.
	}
	if last := d.Events[len(d.Events)-1]; last.Revision() > d.Revision || last.Revision() <= w.progress {
		return fmt.Errorf("%v after progress %d", last.Plain(), w.progress)
	}
	w.progress = d.Revision
	c.maxSeenRevision = max(c.maxSeenRevision, d.Revision)
	return nil
}

func (c *client) checkEvent(w *watcherState, e *Event, want *mvccpb.Event) error {
	ev := e.Plain()
	rev := want.Kv.ModRevision
	if ev.PrevKv != nil || ev.Type != want.Type || ev.Kv.ModRevision != rev ||
		string(ev.Kv.Key) != string(want.Kv.Key) || string(ev.Kv.Value) != string(want.Kv.Value) {
		return fmt.Errorf("got %v, want %v", ev, want)
	}
	if !w.watch.Previous {
		return nil
	}
	encoded, err := c.hub.WithPrevious(e)
	if err != nil {
		return err
	}
	full := new(mvccpb.Event)
	if err := proto.Unmarshal(encoded, full); err != nil {
		return err
	}
	before := c.m.store.versionBefore(ev.Kv.Key, rev)
	switch {
	case full.PrevKv == nil && before != nil && rev-1 >= c.m.store.Compacted():
		return fmt.Errorf("%v has no previous value", full)
	case full.PrevKv != nil && (before == nil || before.ModRevision != full.PrevKv.ModRevision ||
		string(before.Value) != string(full.PrevKv.Value)):
		return fmt.Errorf("%v: the previous value is %v", full, before)
	}
	return nil
}

func (c *client) checkProgress(w *watcherState, revision int64) error {
	if revision < w.watch.Start {
		return fmt.Errorf("progress %d before the start %d", revision, w.watch.Start)
	}
	if next := c.pending(w); next != nil && next.Kv.ModRevision <= revision {
		return fmt.Errorf("progress %d before %v", revision, next)
	}
	if revision < w.progress {
		return fmt.Errorf("progress %d after %d", revision, w.progress)
	}
	w.progress = revision
	return nil
}

// checkSynced checks the revision that Stream.Synced reports for each watcher.
func (c *client) checkSynced() error {
	for watcher, w := range c.watches {
		if rev, ok := c.stream.Synced(watcher); ok {
			if err := c.checkProgress(w, rev); err != nil {
				return err
			}
			c.maxSeenRevision = max(c.maxSeenRevision, rev)
		}
	}
	return nil
}

// Plain returns the event without PrevKv.
func (e *Event) Plain() *mvccpb.Event { return &mvccpb.Event{Type: e.kind, Kv: e.kv} }
