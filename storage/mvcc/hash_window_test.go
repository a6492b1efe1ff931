package mvcc_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Windows of any size must give the checksum of lookups, also with compactions and pending bulk deletes.
func TestHashWindows(t *testing.T) {
	pair := newStorePair(t, 1)
	fallbacks := 0
	for step := range 200 {
		pair.change()
		switch step % 50 {
		case 30:
			pair.compact()
		case 40:
			require.NoError(t, pair.bulk.FinishDeletes(t.Context(), pair.main-5))
			require.NoError(t, pair.bulk.Scrub(10, func() bool { return true }))
		}
		rev := max(pair.main-pair.rng.Int64N(3), pair.bulk.Compacted())
		want, _, err := pair.bulk.HashInWindows(t.Context(), rev, 0)
		require.NoError(t, err)
		for _, versions := range []int{2, 7, 1000} {
			got, usedLookups, err := pair.bulk.HashInWindows(t.Context(), rev, versions)
			require.NoError(t, err)
			require.Equal(t, want, got, "step %d, windows of %d", step, versions)
			require.False(t, usedLookups && versions == 1000)
			if usedLookups {
				fallbacks++
			}
		}
	}
	require.Positive(t, fallbacks, "sparse windows must give way to lookups")
}

func TestHashOfLargeValuesAndDistantRevisions(t *testing.T) {
	db, _ := openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	for i, main := range []int64{2, 1<<32 + 1, 1<<32 + 2, 1e15} {
		e := mvcc.NewEffects(nil)
		e.Revision(main)
		e.Put(0, numberedKey(int64(9-i)), mvcc.Head{Create: main, Version: 1}, 0, fmt.Appendf(nil, "%*d", 5000*i, i))
		b := s.NewBatch()
		require.NoError(t, b.Add(uint64(i+1), 1, e.Bytes()))
		_, err := b.Commit()
		require.NoError(t, err)
	}
	want, _, err := s.HashInWindows(t.Context(), s.Revision(), 0)
	require.NoError(t, err)
	got, usedLookups, err := s.HashInWindows(t.Context(), s.Revision(), 1000)
	require.NoError(t, err)
	require.False(t, usedLookups)
	require.Equal(t, want, got)
}
