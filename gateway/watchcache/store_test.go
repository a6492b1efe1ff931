package watchcache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fakeStore is a store that keeps its whole history in a slice.
type fakeStore struct {
	revision, compacted atomic.Int64
	// closedLag is how far the closed revision lags behind the current revision.
	closedLag         atomic.Int64
	bytes             atomic.Int64 // the result of Bytes
	changes, previous atomic.Int64 // count the calls of Changes and Previous
	events            atomic.Int64 // counts the events that Changes has delivered
	views             atomic.Int64 // counts the open views

	mu      sync.RWMutex
	history []*mvccpb.Event
	latest  map[string]*mvccpb.KeyValue
	// readErr is the error that Changes, Previous and the reads of a view return.
	readErr error
}

var errFakeCompacted = errors.New("fake: compacted")

func newFakeStore() *fakeStore {
	s := &fakeStore{latest: map[string]*mvccpb.KeyValue{}}
	s.revision.Store(1)
	return s
}

// change sets a key to a value. An empty value deletes the key.
type change struct{ key, value string }

// apply makes changes at the next revision and returns their events.
func (s *fakeStore) apply(changes ...change) []*mvccpb.Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	rev := s.revision.Load() + 1
	var events []*mvccpb.Event
	for _, c := range changes {
		before := s.latest[c.key]
		ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(c.key), ModRevision: rev}}
		if c.value == "" {
			if before == nil {
				continue
			}
			ev.Type = mvccpb.Event_DELETE
			delete(s.latest, c.key)
		} else {
			ev.Kv.Value = []byte(c.value)
			ev.Kv.Version = 1
			ev.Kv.CreateRevision = rev
			if before != nil {
				ev.Kv.Version = before.Version + 1
				ev.Kv.CreateRevision = before.CreateRevision
			}
			s.latest[c.key] = ev.Kv
		}
		events = append(events, ev)
	}
	if len(events) == 0 {
		return nil
	}
	s.history = append(s.history, events...)
	s.revision.Store(rev)
	return events
}

func (s *fakeStore) Revision() int64  { return s.revision.Load() }
func (s *fakeStore) Closed() int64    { return s.revision.Load() - s.closedLag.Load() }
func (s *fakeStore) Compacted() int64 { return s.compacted.Load() }
func (s *fakeStore) Bytes() int64     { return s.bytes.Load() }

func (s *fakeStore) Changes(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error {
	s.changes.Add(1)
	history := s.view()
	if from < s.compacted.Load() {
		return errFakeCompacted
	}
	for _, ev := range history {
		rev := ev.Kv.ModRevision
		if err := ctx.Err(); err != nil {
			return err
		}
		if rev < from || rev > to || !contains(key, end, ev.Kv.Key) {
			continue
		}
		if beforeRead := mvcc.BeforeReadOf(ctx); beforeRead != nil {
			if err := beforeRead(rev, len(ev.Kv.Key)+len(ev.Kv.Value)); err != nil {
				return err
			}
		}
		s.events.Add(1)
		if err := fn(proto.CloneOf(ev)); err != nil {
			return err
		}
	}
	return s.readErr
}

func (s *fakeStore) ChangesAt(revision int64) (each func(context.Context, func(*mvccpb.Event) error) error, done func(), err error) {
	if revision < s.compacted.Load() {
		return nil, nil, errFakeCompacted
	}
	s.views.Add(1)
	each = func(ctx context.Context, fn func(*mvccpb.Event) error) error {
		for _, ev := range s.view() {
			if ev.Kv.ModRevision == revision {
				if err := errors.Join(ctx.Err(), fn(proto.CloneOf(ev))); err != nil {
					return err
				}
			}
		}
		return s.readErr
	}
	return each, func() { s.views.Add(-1) }, nil
}

func (s *fakeStore) Previous(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	s.previous.Add(1)
	if s.readErr != nil {
		return nil, s.readErr
	}
	if rev-1 < s.compacted.Load() {
		return nil, errFakeCompacted
	}
	return s.versionBefore(key, rev), nil
}

// versionBefore is like Previous, but ignores compaction.
func (s *fakeStore) versionBefore(key []byte, rev int64) *mvccpb.KeyValue {
	history := s.view()
	for i := len(history) - 1; i >= 0; i-- {
		if ev := history[i]; ev.Kv.ModRevision < rev && bytes.Equal(ev.Kv.Key, key) {
			if ev.Type == mvccpb.Event_DELETE {
				return nil
			}
			return ev.Kv
		}
	}
	return nil
}

// view returns the history up to now.
func (s *fakeStore) view() []*mvccpb.Event {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.history
}

// rig is a hub over a fakeStore. The hub's goroutine does not run, so the test calls Hub.pass itself.
type rig struct {
	t     testing.TB
	store *fakeStore
	hub   *Hub
}

func newRig(tb testing.TB, cfg Config) *rig {
	tb.Helper()
	r := &rig{tb, newFakeStore(), NewHub(cfg)}
	r.hub.bind(r.store, 1)
	return r
}

// put applies each line as one revision, and publishes the revisions together. A line is a list of changes,
// separated by spaces: "k=v" sets key k, and "-k" deletes it.
func (r *rig) put(lines ...string) {
	r.t.Helper()
	var events []*mvccpb.Event
	for _, line := range lines {
		var changes []change
		for word := range strings.FieldsSeq(line) {
			if key, found := strings.CutPrefix(word, "-"); found {
				changes = append(changes, change{key: key})
			} else {
				key, value, _ := strings.Cut(word, "=")
				changes = append(changes, change{key, value})
			}
		}
		events = append(events, r.store.apply(changes...)...)
	}
	r.hub.Publish(events, r.store.Revision())
}

// pass runs the hub until it has nothing more to do.
func (r *rig) pass() {
	for r.hub.pass() {
	}
}

func (r *rig) add(s *Stream, key, end string, start int64) *Watcher {
	r.t.Helper()
	w, _, err := s.Add(Watch{Key: []byte(key), End: []byte(end), Start: start, Owner: key})
	require.NoError(r.t, err)
	return w
}

// readLarge reads the events of a Delivery, if it is large.
func readLarge(ctx context.Context, s *Stream, d *Delivery) (err error) {
	if d.Large {
		d.Compacted, err = s.ReadLarge(ctx, d, func(some []*Event) error {
			d.Events = append(d.Events, some...)
			return nil
		})
	}
	return err
}

// drain calls Next until it returns Idle, and returns the deliveries as strings.
func (r *rig) drain(s *Stream) []string {
	r.t.Helper()
	var out []string
	for {
		var d Delivery
		switch status, err := s.Next(r.t.Context(), &d); {
		case err != nil:
			return append(out, err.Error())
		case status == Idle:
			return out
		case status == Ready:
			require.NoError(r.t, readLarge(r.t.Context(), s, &d))
			out = append(out, r.render(&d))
		}
	}
}

func (r *rig) render(d *Delivery) string {
	if d.Watcher == nil {
		return fmt.Sprintf("progress %d", d.Revision)
	}
	if d.Compacted != 0 {
		return fmt.Sprintf("%s: compacted %d", d.Watcher.Owner(), d.Compacted)
	}
	var parts []string
	for _, e := range d.Events {
		ev := e.Plain()
		if d.Watcher.previous {
			encoded, err := r.hub.WithPrevious(e)
			require.NoError(r.t, err)
			ev = new(mvccpb.Event)
			require.NoError(r.t, proto.Unmarshal(encoded, ev))
		}
		part := fmt.Sprintf("%d:%s=%s", e.Revision(), ev.Kv.Key, ev.Kv.Value)
		if ev.Type == mvccpb.Event_DELETE {
			part = fmt.Sprintf("%d:-%s", e.Revision(), ev.Kv.Key)
		}
		if ev.PrevKv != nil {
			part += fmt.Sprintf("(%s)", ev.PrevKv.Value)
		}
		parts = append(parts, part)
	}
	return fmt.Sprintf("%s@%d: %s", d.Watcher.Owner(), d.Revision, strings.Join(parts, " "))
}
