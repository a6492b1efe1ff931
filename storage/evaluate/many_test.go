package evaluate_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

const manyKeys = 20_000

func (rig *evalRig) putMany() {
	rig.t.Helper()
	txn := &evaluate.Txn{}
	for i := range manyKeys {
		txn.Success = append(txn.Success, put(fmt.Sprintf("k%05d", i), "v"))
	}
	_, errs := rig.entry(txn)
	require.NoError(rig.t, errs[0])
}

// requireYields checks that fn causes repeated calls of Config.OnYield.
func (rig *evalRig) requireYields(what string, fn func()) {
	rig.t.Helper()
	before := rig.yields
	fn()
	require.Greater(rig.t, rig.yields-before, manyKeys/1100, what)
}

// TestLongLoopsYield checks that every loop over many keys calls Config.OnYield. These loops include
// the scan over deleted keys, and the cleanup that runs after an entry has been applied.
func TestLongLoopsYield(t *testing.T) {
	rig := newEvalRig(t)
	all := &evaluate.DeleteRange{Key: []byte("k"), End: []byte("l")}
	rig.requireYields("puts", rig.putMany)
	rig.requireYields("the end of an entry", rig.apply)
	rig.requireYields("a count", func() {
		rig.entry(&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Range{Key: []byte("k"), End: []byte("l"), CountOnly: true}, put("x", "1"),
		}})
	})
	rig.requireYields("a deletion", func() {
		results, _ := rig.entry(all)
		require.EqualValues(t, manyKeys, results[0].Deleted)
	})
	rig.apply()
	rig.requireYields("a deletion of deleted keys", func() {
		results, _ := rig.entry(all)
		require.Zero(t, results[0].Deleted)
	})
}

// TestRangesOfATransaction checks that each range sees the transaction's earlier deletions and puts, and the effects in
// flight. It covers spans of every kind.
func TestRangesOfATransaction(t *testing.T) {
	rig := newEvalRig(t)
	rig.entry(put("b", "1"), put("a", "1"), put("d", "1"))
	rig.apply()
	rig.entry(put("c", "2"), &evaluate.DeleteRange{Key: []byte("a")}, put("e", "2"))
	count := func(key, end string) *evaluate.Range {
		return &evaluate.Range{Key: []byte(key), End: []byte(end), CountOnly: true}
	}
	results, errs := rig.entry(&evaluate.Txn{Success: []evaluate.Op{
		count("a", "z"), count("c", "d"), count("c", "\x00"), count("z", "a"),
		put("f", "3"), put("a", "3"), count("a", "b"), count("e", "g"),
		&evaluate.DeleteRange{Key: []byte("b"), End: []byte("f")}, count("a", "\x00"),
		&evaluate.DeleteRange{Key: []byte("a"), End: []byte("\x00")}, count("a", "\x00"),
	}})
	require.NoError(t, errs[0])
	var counts []int64
	for _, r := range results[0].Responses {
		counts = append(counts, r.Count+r.Deleted)
	}
	require.Equal(t, []int64{4, 1, 3, 0, 0, 0, 1, 2, 4, 2, 2, 0}, counts)
	rig.apply()
	require.Empty(t, rig.keys())
}

// TestLimit checks that a request that exceeds Limits.Bytes has no effect, and takes no revision.
func TestLimit(t *testing.T) {
	rig := newEvalRig(t)
	rig.putMany()
	rig.apply()
	rig.maxBytes = 1000
	for _, op := range []evaluate.Op{
		&evaluate.DeleteRange{Key: []byte("k"), End: []byte("l")},
		&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.DeleteRange{Key: []byte("k00000"), End: []byte("k00020")},
			&evaluate.DeleteRange{Key: []byte("k00020"), End: []byte("k00040")},
		}},
	} {
		_, errs := rig.entry(op)
		require.ErrorIs(t, errs[0], errLimit)
	}
	results, errs := rig.entry(&evaluate.DeleteRange{Key: []byte("k00000"), End: []byte("k00020")})
	require.NoError(t, errs[0])
	require.EqualValues(t, 3, results[0].Revision)
	require.EqualValues(t, 20, results[0].Deleted)
}

// TestLeaseKeyCountDuringLongApply checks that a lease's keys cannot be counted while the store is partway through
// applying a long entry.
func TestLeaseKeyCountDuringLongApply(t *testing.T) {
	const keys = 50
	rig := newEvalRig(t)
	rig.lease = 7
	rig.maxListedKeys = 10
	rig.store.SetLongBytes(100)
	rig.entry(put("a", "1"))
	rig.apply()
	puts := &evaluate.Txn{}
	for i := range keys {
		puts.Success = append(puts.Success, &evaluate.Put{Key: fmt.Appendf(nil, "k%d", i), Lease: rig.lease})
	}
	_, errs := rig.entry(puts)
	require.NoError(t, errs[0])
	batch := rig.store.NewBatch()
	require.NoError(t, batch.Add(2, 1, rig.entries[0]))

	revoke := func(ctx context.Context) (uncounted *evaluate.UncountedError) {
		rig.eval.Begin(nil)
		_, err := rig.eval.Do(ctx, &evaluate.LeaseRevoke{ID: rig.lease})
		require.True(t, err == nil || errors.As(err, &uncounted), err)
		return uncounted
	}
	u := &evaluate.UncountedError{}
	ctx := t.Context()
	for range 2 {
		u = revoke(ctx)
		counts, err := u.Count(ctx)
		require.NoError(t, err)
		require.True(t, u.WasBusy(ctx, counts))
		ctx = counts.With(ctx)
	}
	_, err := batch.Commit()
	require.NoError(t, err)
	rig.eval.Applied()
	counts, err := u.Count(ctx)
	require.NoError(t, err)
	require.False(t, u.WasBusy(ctx, counts))
	require.Nil(t, revoke(counts.With(ctx)))
}

// The evaluator refuses a bulk delete until the caller has counted the keys to delete. The delete must eventually
// succeed, although thousands of unrelated keys change between each count and the retry.
func TestBulkDeleteAmongWrites(t *testing.T) {
	rig := newEvalRig(t)
	rig.maxListedKeys = 1
	rig.entry(put("a1", "1"), put("a2", "1"), put("a3", "1"))
	rig.apply()
	others := &evaluate.Txn{}
	for i := range 5000 {
		others.Success = append(others.Success, put(fmt.Sprintf("k%05d", i), "v"))
	}
	ctx := t.Context()
	for attempt := 0; ; attempt++ {
		require.Less(t, attempt, 10)
		rig.eval.Begin(nil)
		res, err := rig.eval.Do(ctx, &evaluate.DeleteRange{Key: []byte("a"), End: []byte("b")})
		uncounted, ok := errors.AsType[*evaluate.UncountedError](err)
		if !ok {
			require.NoError(t, err)
			require.EqualValues(t, 3, res.Deleted)
			require.Greater(t, attempt, 1, "the other writes did not outdate a count")
			return
		}
		counts, err := uncounted.Count(ctx)
		require.NoError(t, err)
		ctx = counts.With(ctx)
		rig.entry(others)
		rig.apply()
	}
}

// TestUncountedBulkDeleteTakesNoRevision checks a bulk delete that is refused because its keys must be counted first.
// The refused request must not consume a revision.
func TestUncountedBulkDeleteTakesNoRevision(t *testing.T) {
	rig := newEvalRig(t)
	rig.maxListedKeys = 3
	var puts []evaluate.Op
	for i := range 20 {
		puts = append(puts, put(fmt.Sprintf("k%02d", i), "v"))
	}
	rig.entry(puts...)
	rig.apply()
	ctx := t.Context()
	assigned := rig.revisionsAssigned
	txn := &evaluate.Txn{Success: []evaluate.Op{
		put("a", "1"),
		&evaluate.DeleteRange{Key: []byte("k00"), End: []byte("k02")},
		&evaluate.DeleteRange{Key: []byte("k02"), End: []byte("k04")},
		&evaluate.DeleteRange{Key: []byte("k04"), End: []byte("k19")},
	}}
	tries := 0
	for ; ; tries++ {
		rig.eval.Begin(nil)
		res, err := rig.eval.Do(ctx, txn)
		effects, _ := rig.eval.Seal(0)
		uncounted, ok := errors.AsType[*evaluate.UncountedError](err)
		if !ok {
			require.NoError(t, err)
			require.Equal(t, []int64{0, 2, 2, 15}, []int64{
				res.Responses[0].Deleted, res.Responses[1].Deleted, res.Responses[2].Deleted, res.Responses[3].Deleted,
			})
			rig.entries = append(rig.entries, effects)
			break
		}
		counts, err := uncounted.Count(ctx)
		require.NoError(t, err)
		ctx = counts.With(ctx)
	}
	require.Equal(t, 1, tries)
	require.Equal(t, assigned+1, rig.revisionsAssigned)
	rig.apply()
	require.Len(t, rig.keys(), 2)
}

// A range delete becomes a bulk delete if its scan is long, even if the scan finds only tombstones.
func TestLongScanMakesBulkDelete(t *testing.T) {
	const longScan = 17 * 1024
	for rows, wantBulk := range map[int]bool{longScan - 1: false, longScan: true} {
		del := &evaluate.DeleteRange{Key: []byte("k"), End: fmt.Appendf(nil, "k%05d", rows)}
		for _, op := range []evaluate.Op{del, &evaluate.Txn{Success: []evaluate.Op{del, put("x", "1")}}} {
			// Only the first scan walks the tombstones, so each case needs a store of its own.
			rig := newEvalRig(t)
			rig.putMany()
			rig.apply()
			rig.entry(&evaluate.DeleteRange{Key: []byte("k"), End: []byte("l")})
			rig.apply()
			rig.maxListedKeys = 100
			_, errs := rig.entry(op)
			if wantBulk {
				require.ErrorAs(t, errs[0], new(*evaluate.UncountedError), "%T over %d rows", op, rows)
			} else {
				require.NoError(t, errs[0], "%T over %d rows", op, rows)
			}
		}
	}
}
