package mvcc_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fewRows is more than a read may walk beside a known gap.
const fewRows = 200

// gapStore is a store whose tests leave many deleted keys.
type gapStore struct {
	*mvcc.Store
	t  *testing.T
	db *engine.DB
	fs *engine.MemFS
}

func newGapStore(t *testing.T) gapStore {
	t.Helper()
	db, fs := openMem(t)
	s := gapStore{openStore(t, db, mvcc.CoreGroup), t, db, fs}
	s.EnableHeadRows()
	return s
}

// put creates the keys with the numbers in [from, to).
func (s gapStore) put(from, to int64) {
	commit(s.t, s.Store, func(e *mvcc.Effects, main int64) {
		for i := from; i < to; i++ {
			e.Put(i, numberedKey(i), mvcc.Head{Create: main, Version: 1}, 0, nil)
		}
	})
}

func (s gapStore) delete(from, to int64) {
	commit(s.t, s.Store, func(e *mvcc.Effects, _ int64) {
		for i := from; i < to; i++ {
			e.Delete(i, numberedKey(i), 0)
		}
	})
}

func (s gapStore) compact() {
	commit(s.t, s.Store, func(e *mvcc.Effects, main int64) { e.Compact(main) })
	require.NoError(s.t, s.Scrub(1000, func() bool { return true }))
}

func (s gapStore) open(span mvcc.Span, rev int64) *mvcc.Scanner {
	sc, err := mvcc.ScanSegments(s.t.Context(), s.StoresOf(span), rev)
	require.NoError(s.t, err)
	return sc
}

// drain returns the keys of a scan, and the rows that it has walked.
func (s gapStore) drain(sc *mvcc.Scanner) (keys []string, rows int) {
	for sc.Next() {
		keys = append(keys, string(sc.Key()))
	}
	rows = sc.RowsWalked()
	require.NoError(s.t, sc.Err())
	require.NoError(s.t, sc.Close())
	return keys, rows
}

func (s gapStore) list(rev int64) (keys []string, rows int) {
	return s.drain(s.open(mvcc.Span{Key: []byte("k/"), End: []byte("k0")}, rev))
}

func TestDeletedKeysAreWalkedOnce(t *testing.T) {
	for _, isCompacted := range []bool{false, true} {
		for _, isFlushed := range []bool{false, true} {
			t.Run(fmt.Sprintf("compacted=%v/flushed=%v", isCompacted, isFlushed), func(t *testing.T) {
				s := newGapStore(t)
				s.put(0, 1001)
				s.delete(0, 1000)
				if isCompacted {
					s.compact()
				}
				if isFlushed {
					require.NoError(t, s.db.Flush())
				}
				_, rows := s.list(mvcc.Latest)
				require.Greater(t, rows, 1000)
				// The queue moves on, and is empty at times. Some readers lag behind.
				for i := int64(1001); i < 1600; i++ {
					s.delete(i-1, i)
					if i%100 < 50 {
						keys, rows := s.list(mvcc.Latest)
						require.Empty(t, keys)
						require.Less(t, rows, fewRows)
					}
					s.put(i, i+1)
					keys, rows := s.list(s.Revision())
					require.Equal(t, []string{string(numberedKey(i))}, keys)
					require.Less(t, rows, fewRows)
					_, rows = s.list(s.Revision() - min(i-1001, 10))
					require.Less(t, rows, fewRows)
				}
				require.Less(t, s.NumGaps(), 200)
			})
		}
	}
}

// The keys of a lock ascend in one region for each member that grants leases.
func TestAscendingPutsKeepGap(t *testing.T) {
	s := newGapStore(t)
	for _, from := range []int64{10000, 20000} {
		s.put(from, from+1000)
		s.delete(from, from+1000)
	}
	s.compact()
	s.list(mvcc.Latest)
	for i := int64(11000); i < 11030; i++ {
		s.put(i, i+1)
		_, rows := s.list(mvcc.Latest)
		require.Less(t, rows, fewRows)
	}
}

func TestHeadRowIsDeletedOnce(t *testing.T) {
	s := newGapStore(t)
	for range 50 {
		s.put(1, 2)
		s.delete(1, 2)
	}
	s.put(1, 2)
	_, rows := s.list(mvcc.Latest)
	require.Less(t, rows, 10)

	commit(t, s.Store, func(e *mvcc.Effects, _ int64) {
		e.Put(0, numberedKey(1), mvcc.Head{Create: 2, Version: 2}, 0, make([]byte, engine.MinBlobValueBytes))
	})
	s.delete(1, 2)
	s.compact()
	for _, row := range dump(t, s.db, mvcc.CoreGroup) {
		require.NotContains(t, row.key, "k/00001", "a new head row must be deleted too")
	}
}

func TestKeyWithManyVersions(t *testing.T) {
	s := newGapStore(t)
	for range 500 {
		s.put(1, 2)
		s.delete(1, 2)
	}
	s.put(1, 2)
	for version := range int64(500) {
		commit(t, s.Store, func(e *mvcc.Effects, _ int64) {
			e.Put(0, numberedKey(2), mvcc.Head{Create: 2, Version: version + 1}, 0, make([]byte, engine.MinBlobValueBytes))
		})
	}
	keys, rows := s.list(mvcc.Latest)
	require.Len(t, keys, 2)
	require.Less(t, rows, fewRows)
	h, _, err := s.Head(numberedKey(2))
	require.NoError(t, err)
	require.EqualValues(t, 500, h.Version)

	s.delete(1, 2)
	s.compact()
	views := 0
	s.SetBeforeViewHook(func() { views++ })
	for range 3 {
		kv, err := s.Latest(numberedKey(1))
		require.NoError(t, err)
		require.Nil(t, kv)
	}
	require.Equal(t, 1, views, "only the first lookup walks the scrubbed versions")
	_, err = s.Get(numberedKey(1), 2)
	require.ErrorIs(t, err, mvcc.ErrCompacted)
	s.put(1, 2)
	kv, err := s.Latest(numberedKey(1))
	require.NoError(t, err)
	require.NotNil(t, kv)
}

// A put that a scan cannot see must not vanish in the gap that the scan notes.
func TestPutDuringScanOfGap(t *testing.T) {
	for name, during := range map[string]func(s gapStore, scan func()){
		"written": func(s gapStore, scan func()) {
			s.put(50, 51)
			scan()
		},
		"being written": func(s gapStore, scan func()) {
			e := mvcc.NewEffects(nil)
			e.Revision(s.Revision() + 1)
			e.Put(0, numberedKey(50), mvcc.Head{Create: s.Revision() + 1, Version: 1}, 0, nil)
			b := s.NewBatch()
			require.NoError(s.t, b.Add(s.Applied().Index+1, 1, e.Bytes()))
			require.NoError(s.t, b.AnnounceWrite())
			scan()
			_, err := b.Commit()
			require.NoError(s.t, err)
		},
		"written during the check": func(s gapStore, scan func()) {
			s.put(500, 501)
			s.delete(500, 501)
			s.SetBeforeViewHook(func() { s.put(50, 51) })
			scan()
			s.SetBeforeViewHook(nil)
		},
		"written after the check": func(s gapStore, scan func()) {
			s.NoteGapAround("k/", "k0", func() {
				scan()
				s.put(50, 51)
			})
			require.Equal(s.t, 2, s.NumGaps())
		},
		"compacted": func(s gapStore, scan func()) {
			s.put(50, 51)
			s.compact()
			scan()
		},
		"in a raft snapshot": func(s gapStore, scan func()) {
			ahead := newGapStore(s.t)
			ahead.put(0, 100)
			ahead.delete(0, 100)
			ahead.put(50, 51)
			s.list(mvcc.Latest)
			ingestWithHook(s.t, s.db, s.fs, s.Store, mvcc.CoreGroup, 1<<20, chunks(s.t, ahead.Store, 1<<20), func() {
				scan()
				keys, _ := s.list(mvcc.Latest)
				require.Len(s.t, keys, 1)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newGapStore(t)
			s.put(0, 100)
			s.delete(0, 100)
			sc := s.open(mvcc.Span{}, mvcc.Latest)
			during(s, func() {
				keys, _ := s.drain(sc)
				require.Empty(t, keys)
			})
			keys, _ := s.list(mvcc.Latest)
			require.Equal(t, []string{"k/00050"}, keys)
		})
	}
}

// Gaps must never change an answer, whatever the span, the revision, and the changes during a scan.
func TestGapsAgainstModel(t *testing.T) {
	const numKeys = 300
	s := newGapStore(t)
	rng := rand.New(rand.NewPCG(1, 0))
	live := map[int64]bool{}
	history := map[int64][]int64{}
	change := func() {
		from := rng.Int64N(numKeys)
		to := from + 1 + rng.Int64N(100)
		switch n := rng.IntN(20); {
		case n == 0:
			s.compact()
		case n < 10:
			s.delete(from, to)
			maps.DeleteFunc(live, func(i int64, _ bool) bool { return from <= i && i < to })
		default:
			if n > 11 {
				to = from + 1
			}
			s.put(from, to)
			for i := from; i < to; i++ {
				live[i] = true
			}
		}
		history[s.Revision()] = slices.Sorted(maps.Keys(live))
	}
	mostGaps := 0
	for step := range 600 {
		change()
		rev := max(s.Revision()-rng.Int64N(3)*rng.Int64N(3), s.Compacted(), 2)
		from := rng.Int64N(numKeys)
		to := from + rng.Int64N(numKeys)
		span := mvcc.Span{Key: numberedKey(from), End: numberedKey(to)}
		if step%5 == 0 {
			span.End = nil
			to = 2 * numKeys
		}
		var want []string
		for _, i := range history[rev] {
			if from <= i && i < to {
				want = append(want, string(numberedKey(i)))
			}
		}
		_, exists, err := s.HeadAt(span.Key, rev)
		require.NoError(t, err)
		require.Equal(t, slices.Contains(history[rev], from), exists, "step %d", step)
		if span.Empty() {
			continue
		}
		if rev == s.Revision() && step%2 == 0 {
			rev = mvcc.Latest
		}
		sc := s.open(span, rev)
		for range rng.IntN(2) {
			change()
		}
		got, _ := s.drain(sc)
		require.Equal(t, want, got, "step %d", step)
		mostGaps = max(mostGaps, s.NumGaps())
	}
	require.Greater(t, mostGaps, 10)
}

func TestGapsAreBounded(t *testing.T) {
	s := newGapStore(t)
	commit(t, s.Store, func(e *mvcc.Effects, main int64) {
		for i := range int64(1100 * 40) {
			if i%40 == 0 {
				e.Put(i, numberedKey(i), mvcc.Head{Create: main, Version: 1}, 0, nil)
			} else {
				e.Delete(i, numberedKey(i), 0)
			}
		}
	})
	for range 2 {
		keys, _ := s.list(mvcc.Latest)
		require.Len(t, keys, 1100)
		require.Positive(t, s.NumGaps())
		require.LessOrEqual(t, s.NumGaps(), 1024)
	}
}

// expiringContext is done after some checks.
type expiringContext struct {
	context.Context //nolint:containedctx // It is a context.
	checksLeft      int
}

func (c *expiringContext) Err() error {
	if c.checksLeft--; c.checksLeft < 0 {
		return context.DeadlineExceeded
	}
	return nil
}

func TestLongGapIsNotedInParts(t *testing.T) {
	s := newGapStore(t)
	s.delete(0, 30000)
	for _, want := range []error{context.DeadlineExceeded, nil} {
		sc, err := s.Scan(&expiringContext{t.Context(), 20}, mvcc.Span{}, mvcc.Latest)
		require.NoError(t, err)
		require.False(t, sc.Next())
		require.ErrorIs(t, sc.Err(), want)
		require.NoError(t, sc.Close())
	}
}
