package mvcc_test

import (
	"context"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Whenever the store knows a count, the count must be that of a scan.
func TestRunningCount(t *testing.T) {
	const keys = 3000
	db, _ := openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	rng := rand.New(rand.NewPCG(1, 2))
	s.EnableRunningCounts()
	commit(t, s, func(e *mvcc.Effects, main int64) {
		for i := range int64(keys) {
			e.Put(i, numberedKey(i), mvcc.Head{Create: main, Version: 1}, 0, nil)
		}
	})
	put := func(e *mvcc.Effects, sub int64, key []byte) {
		h, _, err := s.Head(key)
		require.NoError(t, err)
		e.Put(sub, key, mvcc.Head{Create: 2, Version: h.Version + 1}, 0, nil)
	}
	prefix := mvcc.Span{Key: []byte("k/"), End: []byte("k0")}
	known := 0
	for step := range int64(200) {
		commit(t, s, func(e *mvcc.Effects, _ int64) {
			i := rng.Int64N(20)
			span := mvcc.Span{Key: numberedKey(i), End: numberedKey(i + 1 + step%3)}
			if step%50 == 25 {
				span.Key = []byte("a") // The deletion reaches beyond the prefix.
			}
			n, err := s.CountSelection(t.Context(), mvcc.Selection{Span: span})
			require.NoError(t, err)
			switch {
			case step%50 == 49:
				e.Imported()
				e.Put(0, numberedKey(keys+step), mvcc.Head{Create: 2, Version: 5}, 0, nil)
			case step%2 == 0 || n.Keys == 0:
				put(e, 0, numberedKey(i))
				put(e, 1, numberedKey(i+1))
				put(e, 2, []byte("a"))
			case n.Keys == 1:
				e.Delete(0, n.First, 0)
			default:
				e.Bulk(&mvcc.BulkDelete{Keys: n.Keys, KeyBytes: n.KeyBytes, First: n.First, Last: n.Last})
			}
		})
		rev := max(s.Revision()-rng.Int64N(4), 2)
		sc, err := s.Scan(t.Context(), prefix, rev)
		require.NoError(t, err)
		want, err := sc.CountRest()
		require.NoError(t, err)
		require.NoError(t, sc.Close())
		if got, ok := s.CachedCount(prefix, rev); ok {
			known++
			require.Equal(t, want, got, "step %d", step)
		} else {
			s.SetCachedCount(prefix, rev, want)
		}
	}
	require.Greater(t, known, 160)
}

// A span that is no prefix, and lies in several stores, is counted without a scan from the second time on.
func TestRunningCountsOfSegments(t *testing.T) {
	const keys = 3000
	for _, isMerged := range []bool{false, true} {
		db, _ := openMem(t)
		var segments []mvcc.Segment
		for i := range int64(2) {
			s := gapStore{Store: openStore(t, db, mvcc.GroupID(i+1)), t: t}
			s.EnableRunningCounts()
			s.put(i*10000, i*10000+keys)
			seg := mvcc.Segment{Store: s.Store, Span: mvcc.Span{Key: numberedKey(i * 10000), End: numberedKey(i*10000 + 9000)}}
			if isMerged {
				seg.Span = mvcc.Span{Key: []byte{0}}
				seg.Owns = func([]byte) bool { return true }
			}
			segments = append(segments, seg)
		}
		count := func(ctx context.Context, rev int64, skip int) int64 {
			sc, err := mvcc.ScanSegments(ctx, segments, rev)
			require.NoError(t, err)
			for range skip {
				require.True(t, sc.Next())
			}
			n, err := sc.CountRest()
			require.NoError(t, err)
			require.False(t, sc.Next())
			require.NoError(t, sc.Close())
			return n
		}
		require.EqualValues(t, 2*keys-5, count(t.Context(), 2, 5))
		gapStore{Store: segments[0].Store, t: t}.delete(0, 7)
		gapStore{Store: segments[1].Store, t: t}.put(18000, 18002)
		// A scan of all keys would notice that its context is done.
		done, cancel := context.WithCancel(t.Context())
		cancel()
		for _, skip := range []int{0, 1, 10} {
			require.EqualValues(t, 2*keys-skip, count(done, 2, skip))
			require.EqualValues(t, 2*keys-5-skip, count(done, 3, skip))
		}
		require.EqualValues(t, 2*keys-5, count(t.Context(), mvcc.Latest, 0))
	}
}
