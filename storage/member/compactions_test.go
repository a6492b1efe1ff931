package member

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A compaction must not free the events of a bulk delete while they are being published. Here the closed revision of a
// lagging member jumps past both the bulk delete and a later compaction.
func TestPublishedBeforeCompacted(t *testing.T) {
	m := newStubMember(t)
	published := 0
	m.onPublish = func(revision int64) {
		if revision != 10 {
			return
		}
		published++
		require.EqualValues(t, 11, m.Closed())
		m.compactions.Advance() // Core calls this when it applies a compaction.
		view, err := m.replicas.Space.OpenChanges(revision)
		require.NoError(t, err)
		view.Close()
	}
	m.apply(1, 10, &mvcc.Outcome{Bulk: []mvcc.BulkDelete{{Rev: mvcc.Revision{Main: 10}, Keys: 3000, First: []byte("a"), Last: []byte("z")}}})
	m.apply(0, 11, &mvcc.Outcome{})
	m.applyCompactions(11)
	m.promise(11)
	require.Equal(t, 1, published)
	require.EqualValues(t, 11, m.Compacted())
}

// A compaction takes effect and is acknowledged as soon as all revisions up to its own are applied. This holds
// even if a later compaction has already been decided and is still waiting.
func TestCompactionDoesNotWaitForLaterOne(t *testing.T) {
	m := newStubMember(t)
	m.apply(0, 20, &mvcc.Outcome{})
	m.applyCompactions(5, 9, 15)
	m.promise(4)
	require.Zero(t, m.Compacted())
	m.promise(10)
	require.EqualValues(t, 9, m.Compacted())
	require.NoError(t, m.compactions.Wait(t.Context(), 5))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, m.compactions.Wait(ctx, 15), context.Canceled)
	done := make(chan error, 1)
	go func() { done <- m.compactions.Wait(t.Context(), 15) }()
	m.promise(20)
	require.NoError(t, <-done)
	require.EqualValues(t, 15, m.Compacted())
	m.applyCompactions(15, 20)
	require.EqualValues(t, 20, m.Compacted(), "a compaction at a closed revision must take effect at once")
}

// A compaction takes effect once its revision is closed. Here core applies compactions at 10 and 20 in one batch. When
// revision 14 is closed, the compaction at 10 must take effect.
func TestCompactionsInOneBatch(t *testing.T) {
	m := newStubMember(t)
	m.apply(0, 20, &mvcc.Outcome{})
	e := mvcc.NewEffects(nil)
	e.Compact(10)
	e.Compact(20)
	b := m.core.NewBatch()
	require.NoError(t, b.Add(1, 1, e.Bytes()))
	out, err := b.Commit()
	require.NoError(t, err)
	m.apply(0, 20, &out)
	m.promise(14)
	require.EqualValues(t, 10, m.Compacted())
	m.promise(20)
	require.EqualValues(t, 20, m.Compacted())
}

// The number of pending compactions is bounded, and the newest is never dropped.
func TestCompactionsAreBounded(t *testing.T) {
	m := newStubMember(t)
	m.apply(0, 1000, &mvcc.Outcome{})
	for rev := range int64(500) {
		m.applyCompactions(rev + 2)
	}
	require.Equal(t, compaction.MaxPending, m.compactions.Len())
	m.promise(3)
	require.EqualValues(t, 3, m.Compacted())
	m.promise(500)
	require.EqualValues(t, compaction.MaxPending, m.Compacted())
	m.promise(501)
	require.EqualValues(t, 501, m.Compacted())
	require.Zero(t, m.compactions.Len())
}
