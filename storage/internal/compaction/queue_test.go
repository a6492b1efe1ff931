package compaction

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/internal/parttest"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// fixture is a Queue of two groups. The test decides when the groups apply entries, and when the sequencer's promises arrive.
type fixture struct {
	*Queue
	applied [2]mvcc.Applied
	// onPublish is called for each publication. May be nil.
	onPublish func(revision int64)
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := new(fixture)
	d := parttest.Open(t, revline.Config{Sink: f, OnAdvance: func() { f.Advance() }})
	f.Queue = NewQueue(d.Env, d.Replicas)
	for i, r := range d.Replicas.All {
		f.applied[i] = r.Store.Applied()
	}
	return f
}

// Publish implements revline.Sink.
func (f *fixture) Publish(_ []*mvccpb.Event, revision int64) {
	if f.onPublish != nil {
		f.onPublish(revision)
	}
}

// PublishBulk implements revline.Sink.
func (f *fixture) PublishBulk(events []*mvccpb.Event, _ []mvcc.Span, revision int64) {
	f.Publish(events, revision)
}

// Restored implements revline.Sink.
func (f *fixture) Restored(int64) {}

// apply makes one group apply an entry with the given revision. Core has groupIndex 0.
func (f *fixture) apply(groupIndex int, revision int64, out *mvcc.Outcome) {
	a := &f.applied[groupIndex]
	a.Index++
	a.Revision = max(a.Revision, revision)
	f.replicas.Line.Applied(f.replicas.All[groupIndex].GroupID, *a, out)
	for _, rev := range out.Compactions {
		f.Decide(rev)
		f.Advance()
	}
}

// applyCompactions applies a compaction in the core group for each of the given revisions.
func (f *fixture) applyCompactions(revisions ...int64) {
	for _, rev := range revisions {
		f.apply(0, 0, &mvcc.Outcome{Compactions: []int64{rev}, Compacted: rev})
	}
}

// promise imitates a promise from the sequencer. It closes the given revision at the groups' current applied indexes.
func (f *fixture) promise(closed int64) {
	f.replicas.Line.AddPromise(revline.Promise{Closed: closed, Indexes: []uint64{f.applied[0].Index, f.applied[1].Index}})
}

// A compaction must not free the events of a bulk delete while they are being published. Here the closed revision of a
// lagging member jumps past both the bulk delete and a later compaction.
func TestPublishedBeforeCompacted(t *testing.T) {
	f := newFixture(t)
	published := 0
	f.onPublish = func(revision int64) {
		if revision != 10 {
			return
		}
		published++
		require.EqualValues(t, 11, f.replicas.Line.Closed())
		f.Advance() // Core calls this when it applies a compaction.
		view, err := f.replicas.Space.OpenChanges(revision)
		require.NoError(t, err)
		view.Close()
	}
	f.apply(1, 10, &mvcc.Outcome{Bulk: []mvcc.BulkDelete{{Rev: mvcc.Revision{Main: 10}, Keys: 3000, First: []byte("a"), Last: []byte("z")}}})
	f.apply(0, 11, &mvcc.Outcome{})
	f.applyCompactions(11)
	f.promise(11)
	require.Equal(t, 1, published)
	require.EqualValues(t, 11, f.replicas.Space.Compacted())
}

// A compaction takes effect and is acknowledged as soon as all revisions up to its own are applied. This holds
// even if a later compaction has already been decided and is still waiting.
func TestCompactionDoesNotWaitForLaterOne(t *testing.T) {
	f := newFixture(t)
	f.apply(0, 20, &mvcc.Outcome{})
	f.applyCompactions(5, 9, 15)
	f.promise(4)
	require.Zero(t, f.replicas.Space.Compacted())
	f.promise(10)
	require.EqualValues(t, 9, f.replicas.Space.Compacted())
	require.NoError(t, f.Wait(t.Context(), 5))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, f.Wait(ctx, 15), context.Canceled)
	done := make(chan error, 1)
	go func() { done <- f.Wait(t.Context(), 15) }()
	f.promise(20)
	require.NoError(t, <-done)
	require.EqualValues(t, 15, f.replicas.Space.Compacted())
	f.applyCompactions(15, 20)
	require.EqualValues(t, 20, f.replicas.Space.Compacted(), "a compaction at a closed revision must take effect at once")
}

// A compaction takes effect once its revision is closed. Here core applies compactions at 10 and 20 in one batch. When
// revision 14 is closed, the compaction at 10 must take effect.
func TestCompactionsInOneBatch(t *testing.T) {
	f := newFixture(t)
	f.apply(0, 20, &mvcc.Outcome{})
	e := mvcc.NewEffects(nil)
	e.Compact(10)
	e.Compact(20)
	b := f.replicas.Core.Store.NewBatch()
	require.NoError(t, b.Add(2, 1, e.Bytes()))
	out, err := b.Commit()
	require.NoError(t, err)
	f.apply(0, 20, &out)
	f.promise(14)
	require.EqualValues(t, 10, f.replicas.Space.Compacted())
	f.promise(20)
	require.EqualValues(t, 20, f.replicas.Space.Compacted())
}

// The number of pending compactions is bounded, and the newest is never dropped.
func TestCompactionsAreBounded(t *testing.T) {
	f := newFixture(t)
	f.apply(0, 1000, &mvcc.Outcome{})
	for rev := range int64(500) {
		f.applyCompactions(rev + 2)
	}
	require.Equal(t, MaxPending, f.Len())
	f.promise(3)
	require.EqualValues(t, 3, f.replicas.Space.Compacted())
	f.promise(500)
	require.EqualValues(t, MaxPending, f.replicas.Space.Compacted())
	f.promise(501)
	require.EqualValues(t, 501, f.replicas.Space.Compacted())
	require.Zero(t, f.Len())
}
