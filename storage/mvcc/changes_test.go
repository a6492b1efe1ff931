package mvcc_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A reader learns the size of a change, and can refuse it, before the value is read from the disk.
func TestSizeOfChangeIsKnownBeforeItIsRead(t *testing.T) {
	const valueBytes = 100_000
	s := newWatchedStore(t)
	commit(t, s.Store, func(e *mvcc.Effects, _ int64) {
		e.Put(0, []byte("k"), mvcc.Head{Create: 2, Version: 1}, 0, make([]byte, valueBytes))
	})
	for _, span := range []mvcc.Span{{}, mvcc.SpanOf([]byte("k"), nil)} {
		s.reopen(t)
		ctx := mvcc.WithBeforeRead(t.Context(), func(revision int64, bytes int) error {
			require.EqualValues(t, 2, revision)
			require.InDelta(t, valueBytes, bytes, 50)
			return context.DeadlineExceeded
		})
		ignore := func(*mvccpb.Event) error { return nil }
		require.Equal(t, context.DeadlineExceeded, s.Changes(ctx, span, 1, 2, ignore))
		require.Zero(t, s.blobReads.Load())
		require.NoError(t, s.Changes(t.Context(), span, 1, 2, ignore))
		require.NotZero(t, s.blobReads.Load())
	}
}
