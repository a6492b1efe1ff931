package watchcache

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// deleteAll deletes keys and puts putKey, all at one revision. It publishes that revision as a bulk delete.
func (r *rig) deleteAll(putKey string, keys ...string) {
	r.t.Helper()
	var changes []change
	for _, k := range keys {
		changes = append(changes, change{key: k})
	}
	events := r.store.apply(append(changes, change{putKey, "put"})...)
	spans := []mvcc.Span{{Key: []byte(keys[0]), End: []byte(keys[len(keys)-1] + "\x00")}}
	r.hub.PublishBulk([]*mvccpb.Event{events[len(events)-1]}, spans, r.store.Revision())
}

// await collects deliveries of s until it has at least n. It waits for events that are being loaded.
func (r *rig) await(s *Stream, n int) []string {
	r.t.Helper()
	got := r.drain(s)
	for len(got) < n {
		<-s.Wake()
		got = append(got, r.drain(s)...)
	}
	return got
}

// TestBulk checks that the events of a bulk delete arrive in order, even if their revision is compacted at once.
// Loading the events must not delay the stream's other watchers.
func TestBulk(t *testing.T) {
	r := newRig(t, Config{MaxStoreReads: 1})
	r.put("a=1 b=1 c=1 d=1")
	s := r.hub.NewStream()
	other := r.hub.NewStream()
	r.add(s, "b", "d", 0)
	r.add(s, "c", "", 0)
	r.add(s, "x", "\x00", 0)
	r.add(other, "d", "\x00", 0)
	r.hub.reads <- struct{}{} // Take the only slot for store reads, so that nothing can be loaded yet.

	r.deleteAll("x", "a", "b", "c")
	r.put("b=2 x=2")
	r.store.compacted.Store(r.store.Revision())
	r.pass()
	require.Equal(t, []string{"x@4: 3:x=put 4:x=2"}, r.drain(s))
	require.Equal(t, []string{"d@4: 3:x=put 4:x=2"}, r.drain(other))

	<-r.hub.reads
	<-s.Wake()
	got := r.drain(s)
	for range 2 { // Retry, because the two watchers may get their events at different times.
		if len(got) < 2 {
			r.pass()
			got = append(got, r.drain(s)...)
		}
	}
	require.ElementsMatch(t, []string{"b@4: 3:-b 3:-c 4:b=2", "c@4: 3:-c"}, got)
	r.hub.resources.close()
	require.Zero(t, r.store.views.Load())
}

// TestUnwatchedBulkIsNotLoaded checks that the hub does not load the events of an unwatched bulk delete. The hub must
// also release its read view of the store.
func TestUnwatchedBulkIsNotLoaded(t *testing.T) {
	r := newRig(t, Config{})
	r.put("a=1 b=1")
	r.deleteAll("x", "a", "b")
	require.Zero(t, r.store.views.Load(), "no view may be pinned without watchers")
	r.pass()
	s := r.hub.NewStream()
	r.add(s, "y", "", 0)
	r.put("a=2 b=2")
	r.deleteAll("x", "a", "b")
	require.EqualValues(t, 1, r.store.views.Load())
	r.pass()
	require.Zero(t, r.store.views.Load())
	require.Empty(t, r.drain(s))

	// Adding a watcher now causes the bulk delete's events to be loaded.
	r.add(s, "a", "c", 2)
	require.Equal(t, []string{"a@2: 2:a=1 2:b=1", "a@4: 3:-a 3:-b 4:a=2 4:b=2", "a@5: 5:-a 5:-b"}, r.await(s, 3))
	r.hub.resources.close()
}

// TestBulkAfterReadError checks that a failed load of a bulk delete's events affects watchers only while the store
// fails.
func TestBulkAfterReadError(t *testing.T) {
	r := newRig(t, Config{})
	defer r.hub.resources.close()
	watch := func() *Stream {
		s := r.hub.NewStream()
		r.add(s, "a", "c", 3)
		return s
	}
	r.put("a=1 b=1")
	r.pass()
	first := watch()
	require.Empty(t, r.drain(first))
	r.store.readErr = errors.New("disk on fire")
	r.deleteAll("x", "a", "b")
	r.put("a=2")
	r.pass()
	r.hub.resources.loads.Wait()
	var d Delivery
	_, err := first.Next(t.Context(), &d)
	require.ErrorIs(t, errors.Join(err, readLarge(t.Context(), first, &d)), r.store.readErr)

	r.store.readErr = nil
	require.Equal(t, []string{"a@3: 3:-a 3:-b", "a@4: 4:a=2"}, r.drain(watch()))
	require.Zero(t, r.store.views.Load())
}

// TestBulkCompactedBeforeLoad checks that a watch ends as compacted if a bulk delete's events can no longer be loaded.
func TestBulkCompactedBeforeLoad(t *testing.T) {
	r := newRig(t, Config{})
	defer r.hub.resources.close()
	r.put("a=1 b=1")
	r.deleteAll("x", "a", "b")
	r.put("a=2")
	r.pass()
	s := r.hub.NewStream()
	r.add(s, "a", "c", 2)
	var d Delivery
	_, err := s.Next(t.Context(), &d)
	require.NoError(t, err)
	require.Equal(t, "a@2: 2:a=1 2:b=1", r.render(&d))
	r.store.compacted.Store(4)
	require.Equal(t, []string{"a: compacted 4"}, r.await(s, 1))
}

// TestPublishBulkDuringClose checks that PublishBulk leaks no read view if it runs during or after Close. A leaked view
// would keep the store from closing.
func TestPublishBulkDuringClose(t *testing.T) {
	r := newRig(t, Config{})
	r.put("a=1 b=1")
	r.add(r.hub.NewStream(), "a", "", 0)
	r.hub.resources.close()
	r.deleteAll("x", "a", "b")
	require.EqualValues(t, 1, r.store.views.Load())
	r.pass()
	require.Zero(t, r.store.views.Load(), "a closed hub must release the view")
	go r.hub.run()
	r.hub.Close()
	r.put("a=2 b=2")
	r.deleteAll("x", "a", "b")
	require.Zero(t, r.store.views.Load())
}

// TestLargeRevisions checks revisions that have too many events to keep in memory. Watchers must read these events from
// the store in chunks.
func TestLargeRevisions(t *testing.T) {
	r := newRig(t, Config{ChunkEvents: 2, MaxRevisionBytes: 3 * eventOverhead, MaxStoreReads: 1})
	r.put("a=1 b=1 c=1 d=1 e=1")
	s := r.hub.NewStream()
	r.add(s, "a", "\x00", 0)
	r.add(s, "b", "d", 0)
	r.add(s, "x", "", 0)
	r.hub.reads <- struct{}{} // Take the only slot for store reads, so that nothing can be loaded yet.
	r.deleteAll("x", "a", "b", "c", "d", "e")
	r.put("a=2")
	r.pass()
	require.Equal(t, []string{"x@3: 3:x=put"}, r.drain(s))
	<-r.hub.reads
	require.ElementsMatch(t, []string{"a@3: 3:-a 3:-b 3:-c 3:-d 3:-e 3:x=put", "a@4: 4:a=2", "b@3: 3:-b 3:-c"}, r.await(s, 3))
	require.EqualValues(t, 5+1+1, r.hub.window.events.Load(), "the events of the large revision must not be kept")

	// A watcher that starts in the past must read the five initial puts from the store in chunks.
	r.hub.Restored(r.store.Revision())
	past := r.hub.NewStream()
	r.add(past, "a", "\x00", 1)
	var d Delivery
	status, err := past.Next(t.Context(), &d)
	for status == More && err == nil {
		status, err = past.Next(t.Context(), &d)
	}
	require.NoError(t, err)
	require.True(t, d.Large)
	var chunks []int
	_, err = past.ReadLarge(t.Context(), &d, func(some []*Event) error { chunks = append(chunks, len(some)); return nil })
	require.NoError(t, err)
	require.Equal(t, []int{2, 2, 1}, chunks)

	// The watch ends if the revision is compacted between Next and ReadLarge.
	status, err = past.Next(t.Context(), &d)
	for status == More && err == nil {
		status, err = past.Next(t.Context(), &d)
	}
	require.NoError(t, err)
	require.True(t, d.Large)
	r.store.compacted.Store(4)
	require.NoError(t, readLarge(t.Context(), past, &d))
	require.Equal(t, "a: compacted 4", r.render(&d))
	require.Empty(t, past.watchers)
	r.hub.resources.close()
}
