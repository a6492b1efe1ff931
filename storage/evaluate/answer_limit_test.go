package evaluate_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	largeKeys  = 100
	largeValue = 64 << 10
)

func largeKey(i int) []byte { return fmt.Appendf(nil, "k%03d", i) }

// newLargeEvalRig returns an evalRig whose store has large values. The evaluator calls Config.OnYield after it has read
// one, so evalRig.yields counts such reads.
func newLargeEvalRig(t *testing.T) *evalRig {
	t.Helper()
	rig := newEvalRig(t)
	for i := range largeKeys {
		rig.entry(put(string(largeKey(i)), strings.Repeat("v", largeValue)))
	}
	rig.apply()
	rig.yields = 0
	return rig
}

// eachLargeKey returns a transaction with one op for each key of newLargeEvalRig. Each op is in a nested transaction.
func eachLargeKey(op func(key []byte) evaluate.Op) *evaluate.Txn {
	txn := &evaluate.Txn{}
	for i := range largeKeys {
		txn.Success = append(txn.Success, &evaluate.Txn{Success: []evaluate.Op{op(largeKey(i))}})
	}
	return txn
}

// TestAnswerLimitStopsEarly checks that a write lets raft run after each large value, and that it stops reading values
// when its answer reaches the limit.
func TestAnswerLimitStopsEarly(t *testing.T) {
	const allowed = 10
	for name, tc := range map[string]struct {
		op evaluate.Op
		// scans is the number of scans that start before the limit is reached. Each also lets raft run.
		scans int
	}{
		"gets":    {op: eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Range{Key: k} })},
		"ranges":  {op: eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Range{Key: k, End: append(k, 0)} }), scans: allowed},
		"puts":    {op: eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Put{Key: k, PrevKV: true} })},
		"deletes": {op: eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.DeleteRange{Key: k, PrevKV: true} })},
		"prefix":  {op: &evaluate.DeleteRange{Key: []byte("k"), End: []byte("l"), PrevKV: true}, scans: 1},
	} {
		t.Run(name, func(t *testing.T) {
			rig := newLargeEvalRig(t)
			rig.eval.Begin(nil)
			_, err := rig.eval.Do(evaluate.WithMaxAnswer(t.Context(), allowed*largeValue), tc.op)
			require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
			require.InDelta(t, allowed+tc.scans, rig.yields, 1)
			require.Zero(t, rig.eval.Len())

			res, err := rig.eval.Do(t.Context(), tc.op)
			require.NoError(t, err)
			require.Greater(t, res.Bytes(), largeKeys*largeValue)
		})
	}
}

func TestLargeComparisonsLetRaftRun(t *testing.T) {
	rig := newLargeEvalRig(t)
	one := evaluate.Compare{Key: largeKey(0), Target: evaluate.CompareValue, Result: evaluate.CompareNotEqual}
	all := one
	all.End = []byte("l")
	for _, compares := range [][]evaluate.Compare{slices.Repeat([]evaluate.Compare{one}, largeKeys), {all}} {
		rig.yields = 0
		results, _ := rig.entry(&evaluate.Txn{Compare: compares})
		require.True(t, results[0].Succeeded)
		require.GreaterOrEqual(t, rig.yields, largeKeys)
	}
}

// TestShortScansLetRaftRun sends transactions with many scans. Each scan is too short to check its context on the way.
func TestShortScansLetRaftRun(t *testing.T) {
	const scans = 50
	key := []byte("k")
	end := []byte("l")
	for name, txn := range map[string]*evaluate.Txn{
		"comparisons": {Compare: slices.Repeat([]evaluate.Compare{{Key: key, End: end, Result: evaluate.CompareGreater}}, scans)},
		"counts":      {Success: slices.Repeat([]evaluate.Op{&evaluate.Range{Key: key, End: end, CountOnly: true}}, scans)},
		"deletes":     {Success: slices.Repeat([]evaluate.Op{&evaluate.DeleteRange{Key: key, End: end}}, scans)},
	} {
		t.Run(name, func(t *testing.T) {
			rig := newEvalRig(t)
			rig.entry(put("k1", "v"))
			rig.apply()
			if name != "deletes" {
				canceled, cancel := context.WithCancel(t.Context())
				cancel()
				_, err := evaluate.ReadTxn(canceled, rig.store, rig.store.Revision(), txn)
				require.ErrorIs(t, err, context.Canceled)
			}
			rig.yields = 0
			rig.entry(txn)
			require.GreaterOrEqual(t, rig.yields, scans)
		})
	}
}

// TestKeysOnlyFreesValues checks that an answer without values does not keep them in memory. The store returns a key
// and its value in one allocation.
func TestKeysOnlyFreesValues(t *testing.T) {
	rig := newLargeEvalRig(t)
	for name, op := range map[string]*evaluate.Range{
		"get":             {Key: largeKey(0), KeysOnly: true},
		"sorted by value": {Key: largeKey(0), End: largeKey(1), KeysOnly: true, SortTarget: evaluate.SortByValue},
	} {
		t.Run(name, func(t *testing.T) {
			state := &trackingReader{Reader: rig.store}
			res, err := evaluate.Read(t.Context(), state, rig.store.Revision(), op)
			require.NoError(t, err)
			require.Equal(t, op.SortTarget == evaluate.SortByValue, len(state.values) > 0, "only a sort needs the value")
			require.Zero(t, state.live())
			require.Equal(t, largeKey(0), res.KVs[0].Key)
		})
	}
}

// constantReader is a Reader that returns the same KeyValue for every key. Each of its scans finds 4,096 keys.
type constantReader struct {
	evaluate.Reader
	kv   *mvccpb.KeyValue
	gets int
}

func (r *constantReader) Get([]byte, int64) (*mvccpb.KeyValue, error) {
	r.gets++
	return r.kv, nil
}

func (r *constantReader) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	cur, err := r.Reader.Scan(ctx, span, rev)
	return constantCursor{cur, r}, err
}

type constantCursor struct {
	mvcc.Cursor
	r *constantReader
}

func (c constantCursor) Next() bool                        { return c.r.gets < 4096 }
func (c constantCursor) KV(bool) (*mvccpb.KeyValue, error) { return c.r.Get(nil, 0) }

// TestDefaultAnswerLimit sends small read-only transactions that read 4 GiB.
func TestDefaultAnswerLimit(t *testing.T) {
	store := newEvalRig(t).store
	kv := &mvccpb.KeyValue{Value: make([]byte, 1<<20)}
	key := []byte("k")
	end := []byte("l")
	gets := &evaluate.Txn{Success: slices.Repeat([]evaluate.Op{&evaluate.Range{Key: key}}, 64)}
	for name, ops := range map[string][]evaluate.Op{
		"gets":   slices.Repeat([]evaluate.Op{gets}, 64),
		"range":  {&evaluate.Range{Key: key, End: end}},
		"sorted": {&evaluate.Range{Key: key, End: end, SortOrder: evaluate.SortDescend}},
	} {
		state := &constantReader{Reader: store, kv: kv}
		_, err := evaluate.ReadTxn(t.Context(), state, 1, &evaluate.Txn{Success: ops})
		require.ErrorIs(t, err, evaluate.ErrAnswerTooLong, name)
		require.Equal(t, 2048, state.gets, name)
	}

	// The keys that a limit drops do not count.
	state := &constantReader{Reader: store, kv: kv}
	res, err := evaluate.Read(t.Context(), state, 1, &evaluate.Range{Key: key, End: end, SortOrder: evaluate.SortDescend, Limit: 3})
	require.NoError(t, err)
	require.Len(t, res.KVs, 3)
	require.Equal(t, 4096, state.gets)
}

// trackingReader is a Reader that keeps weak pointers to the values that it returns.
type trackingReader struct {
	evaluate.Reader
	values []weak.Pointer[byte]
	// mostLive is the highest number of values that were reachable at once.
	mostLive int
}

func (r *trackingReader) track(kv *mvccpb.KeyValue, err error) (*mvccpb.KeyValue, error) {
	r.mostLive = max(r.mostLive, r.live())
	if len(kv.Value) > 0 {
		r.values = append(r.values, weak.Make(&kv.Value[0]))
	}
	return kv, err
}

func (r *trackingReader) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	return r.track(r.Reader.Get(key, rev))
}

func (r *trackingReader) live() (n int) {
	runtime.GC()
	for _, value := range r.values {
		if value.Value() != nil {
			n++
		}
	}
	return n
}

func (r *trackingReader) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	cur, err := r.Reader.Scan(ctx, span, rev)
	return trackingCursor{cur, r}, err
}

type trackingCursor struct {
	mvcc.Cursor
	r *trackingReader
}

func (c trackingCursor) KV(keysOnly bool) (*mvccpb.KeyValue, error) {
	return c.r.track(c.Cursor.KV(keysOnly))
}

// TestSortedRangeDropsSurplus checks that a sorted range with a small limit never holds the whole range in memory.
func TestSortedRangeDropsSurplus(t *testing.T) {
	rig := newLargeEvalRig(t)
	state := &trackingReader{Reader: rig.store}
	res, err := evaluate.Read(t.Context(), state, rig.store.Revision(), &evaluate.Range{
		Key: []byte("k"), End: []byte("l"), Limit: 2, SortTarget: evaluate.SortByMod, SortOrder: evaluate.SortDescend,
	})
	require.NoError(t, err)
	require.Len(t, state.values, largeKeys)
	require.Less(t, state.mostLive, 10)
	require.Equal(t, 2, state.live())
	require.Equal(t, [][]byte{largeKey(99), largeKey(98)}, [][]byte{res.KVs[0].Key, res.KVs[1].Key})
	require.True(t, res.More)
	require.EqualValues(t, largeKeys, res.Count)
}
