package mvcc_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// applyTimestampedPuts applies one put for each revision in [from, to]. A revision gets the timestamp seconds[rev], if
// present.
func applyTimestampedPuts(t *testing.T, s *mvcc.Store, index uint64, seconds map[int64]int64, from, to int64) {
	t.Helper()
	b := s.NewBatch()
	e := mvcc.NewEffects(nil)
	for rev := from; rev <= to; rev++ {
		if sec, ok := seconds[rev]; ok {
			e.Time(sec * 1000)
		}
		e.Revision(rev)
		e.Put(0, fmt.Appendf(nil, "k%d", rev), mvcc.Head{Create: rev, Version: 1}, 0, nil)
	}
	require.NoError(t, b.Add(index, 1, e.Bytes()))
	_, err := b.Commit()
	require.NoError(t, err)
}

func TestTimes(t *testing.T) {
	s := newScript(t)
	store := s.store
	_, ok, err := store.MomentOf(7)
	require.NoError(t, err)
	require.False(t, ok)
	_, ok, err = store.MomentAfter(time.Time{})
	require.NoError(t, err)
	require.False(t, ok)

	applyTimestampedPuts(t, store, 1, map[int64]int64{4: 10, 6: 11, 9: 20, 10: 21}, 2, 12)
	of := func(rev int64) any {
		m, ok, err := store.MomentOf(rev)
		require.NoError(t, err)
		if !ok {
			return nil
		}
		return [2]int64{m.Revision, m.Time.Unix()}
	}
	after := func(sec int64) any {
		m, ok, err := store.MomentAfter(time.Unix(sec, 0))
		require.NoError(t, err)
		if !ok {
			return nil
		}
		return [2]int64{m.Revision, m.Time.Unix()}
	}
	require.Nil(t, of(3))
	require.Equal(t, [2]int64{4, 10}, of(4))
	require.Equal(t, [2]int64{4, 10}, of(5))
	require.Equal(t, [2]int64{6, 11}, of(8))
	require.Equal(t, [2]int64{10, 21}, of(100))
	require.Equal(t, [2]int64{4, 10}, after(9))
	require.Equal(t, [2]int64{6, 11}, after(10))
	require.Equal(t, [2]int64{9, 20}, after(11))
	require.Equal(t, [2]int64{9, 20}, after(19))
	require.Equal(t, [2]int64{10, 21}, after(20))
	require.Nil(t, after(21))
	all, err := store.Moments(7, 2)
	require.NoError(t, err)
	require.Equal(t, []mvcc.Moment{{Revision: 6, Time: time.Unix(11, 0)}, {Revision: 9, Time: time.Unix(20, 0)}}, all)
	all, err = store.Moments(1, 1)
	require.NoError(t, err)
	require.Equal(t, []mvcc.Moment{{Revision: 4, Time: time.Unix(10, 0)}}, all)

	// PruneTimestamps keeps the last timestamp before the cutoff, because later revisions may have none of their own.
	require.NoError(t, store.PruneTimestamps(time.Unix(15, 0), time.Unix(9000, 0)))
	require.Equal(t, [2]int64{4, 10}, of(5), "times less than an hour before the cutoff must be kept")
	applyTimestampedPuts(t, store, 2, map[int64]int64{13: 8000, 14: 8001}, 13, 15)
	for range 2 {
		require.NoError(t, store.PruneTimestamps(time.Unix(7000, 0), time.Unix(9000, 0)))
		require.Nil(t, of(9))
		require.Equal(t, [2]int64{10, 21}, of(11))
		require.Equal(t, [2]int64{13, 8000}, after(21))
	}
	_, err = store.Verify(t.Context(), func([]byte) bool { return true }, func(damage string) { t.Error(damage) })
	require.NoError(t, err)

	// Restoring to revision 12 drops the times of all later revisions.
	_, err = mvcc.Adopt(t.Context(), s.db, []mvcc.GroupID{mvcc.CoreGroup}, mvcc.AdoptConfig{BackupRevision: 12, Revision: 20})
	require.NoError(t, err)
	require.Equal(t, [2]int64{10, 21}, of(100))
}

// PruneTimestamps works even if the first timestamp is far in the future.
func TestPruneTimestampsAfterClockWasAhead(t *testing.T) {
	store := newScript(t).store
	applyTimestampedPuts(t, store, 1, map[int64]int64{2: 1 << 30, 3: 10, 4: 20, 5: 30, 6: 9000}, 2, 6)
	require.NoError(t, store.PruneTimestamps(time.Unix(8000, 0), time.Unix(9000, 0)))
	all, err := store.Moments(1, 10)
	require.NoError(t, err)
	require.Equal(t, []mvcc.Moment{{Revision: 5, Time: time.Unix(30, 0)}, {Revision: 6, Time: time.Unix(9000, 0)}}, all)
}

// A sequencer whose clock is far behind must not make PruneTimestamps delete the valid timestamps before its own.
func TestPruneTimestampsAfterClockWasBehind(t *testing.T) {
	store := newScript(t).store
	applyTimestampedPuts(t, store, 1, map[int64]int64{2: 1000, 3: 2000, 4: 8500, 5: 8600, 6: 1}, 2, 6)
	before, err := store.Moments(1, 10)
	require.NoError(t, err)
	require.NoError(t, store.PruneTimestamps(time.Unix(8000, 0), time.Unix(9000, 0)))
	after, err := store.Moments(1, 10)
	require.NoError(t, err)
	require.Equal(t, before[1:], after)
}
