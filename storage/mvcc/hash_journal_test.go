package mvcc_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestHashJournal(t *testing.T) {
	s := newWatchedStore(t)
	var outcomes []mvcc.Outcome
	for range 30 {
		outcomes = append(outcomes, commit(t, s.Store, func(e *mvcc.Effects, main int64) {
			for i := range int64(100) {
				if main%2 == 1 && i > 0 {
					e.Delete(2*i, numberedKey(i), 0)
				} else {
					e.Put(2*i, numberedKey(i), mvcc.Head{Create: main, Version: 1, Lease: i%3 - 1}, 0, make([]byte, 5*i))
				}
			}
		}))
	}
	// tail hashes up to a revision, with a journal that lacks every gap-th revision.
	tail := func(to, gap int64) *mvcc.HashTail {
		var journal mvcc.HashJournal
		for _, out := range outcomes {
			if out.Revision%gap != 0 {
				journal.Add(out.Revision-1, out.Revision, out.Events, out.Subs)
			}
		}
		tail, err := mvcc.NewHashTail(t.Context(), []*mvcc.Store{s.Store}, &journal, 0, to)
		require.NoError(t, err)
		require.NotNil(t, tail)
		return tail
	}
	s.reopen(t)
	tail(28, 100)
	require.Zero(t, s.blobReads.Load(), "the journal has all these changes")
	for to := int64(25); to <= s.Revision(); to++ {
		for _, gap := range []int64{2, 7, 100} {
			require.Equal(t, tail(to, 1), tail(to, gap))
		}
	}
	require.Positive(t, s.blobReads.Load())
}
