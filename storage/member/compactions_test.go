package member

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A compaction must not free the events of a bulk delete while they are being published. Here the closed revision of a
// lagging member jumps past both the bulk delete and a later compaction.
func TestPublishedBeforeCompacted(t *testing.T) {
	l := newStubMember(t)
	published := 0
	l.onPublish = func(revision int64) {
		if revision != 10 {
			return
		}
		published++
		require.EqualValues(t, 11, l.Closed())
		l.compactions.advance() // Core calls this when it applies a compaction.
		view, err := l.backend.space.OpenChanges(revision)
		require.NoError(t, err)
		view.Close()
	}
	l.apply(1, 10, &mvcc.Outcome{Bulk: []mvcc.BulkDelete{{Rev: mvcc.Revision{Main: 10}, Keys: 3000, First: []byte("a"), Last: []byte("z")}}})
	l.apply(0, 11, &mvcc.Outcome{})
	l.applyCompactions(11)
	l.promise(11)
	require.Equal(t, 1, published)
	require.EqualValues(t, 11, l.Compacted())
}

// A compaction takes effect and is acknowledged as soon as all revisions up to its own are applied. This holds
// even if a later compaction has already been decided and is still waiting.
func TestCompactionDoesNotWaitForLaterOne(t *testing.T) {
	l := newStubMember(t)
	l.apply(0, 20, &mvcc.Outcome{})
	l.applyCompactions(5, 9, 15)
	l.promise(4)
	require.Zero(t, l.Compacted())
	l.promise(10)
	require.EqualValues(t, 9, l.Compacted())
	require.NoError(t, l.compactions.wait(t.Context(), 5))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, l.compactions.wait(ctx, 15), context.Canceled)
	done := make(chan error, 1)
	go func() { done <- l.compactions.wait(t.Context(), 15) }()
	l.promise(20)
	require.NoError(t, <-done)
	require.EqualValues(t, 15, l.Compacted())
	l.applyCompactions(15, 20)
	require.EqualValues(t, 20, l.Compacted(), "a compaction at a closed revision must take effect at once")
}

// A compaction takes effect once its revision is closed. Here core applies compactions at 10 and 20 in one batch. When
// revision 14 is closed, the compaction at 10 must take effect.
func TestCompactionsInOneBatch(t *testing.T) {
	l := newStubMember(t)
	l.apply(0, 20, &mvcc.Outcome{})
	e := mvcc.NewEffects(nil)
	e.Compact(10)
	e.Compact(20)
	b := l.core.NewBatch()
	require.NoError(t, b.Add(1, 1, e.Bytes()))
	out, err := b.Commit()
	require.NoError(t, err)
	l.apply(0, 20, &out)
	l.promise(14)
	require.EqualValues(t, 10, l.Compacted())
	l.promise(20)
	require.EqualValues(t, 20, l.Compacted())
}

// The number of pending compactions is bounded, and the newest is never dropped.
func TestCompactionsAreBounded(t *testing.T) {
	l := newStubMember(t)
	l.apply(0, 1000, &mvcc.Outcome{})
	for rev := range int64(500) {
		l.applyCompactions(rev + 2)
	}
	require.Equal(t, maxPending, l.compactions.pending.Len())
	l.promise(3)
	require.EqualValues(t, 3, l.Compacted())
	l.promise(500)
	require.EqualValues(t, maxPending, l.Compacted())
	l.promise(501)
	require.EqualValues(t, 501, l.Compacted())
	require.Zero(t, l.compactions.pending.Len())
}
