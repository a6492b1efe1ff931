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

// newLargeBench returns a store with large values. The evaluator calls Config.Meanwhile after it has read one, so
// bench.meanwhileCalls counts such reads.
func newLargeBench(t *testing.T) *bench {
	t.Helper()
	b := newBench(t)
	for i := range largeKeys {
		b.entry(put(string(largeKey(i)), strings.Repeat("v", largeValue)))
	}
	b.apply()
	b.meanwhileCalls = 0
	return b
}

// eachLargeKey returns a transaction with one op for each key of newLargeBench. Each op is in a nested transaction.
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
	for name, op := range map[string]evaluate.Op{
		"gets":    eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Range{Key: k} }),
		"ranges":  eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Range{Key: k, End: append(k, 0)} }),
		"puts":    eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.Put{Key: k, PrevKV: true} }),
		"deletes": eachLargeKey(func(k []byte) evaluate.Op { return &evaluate.DeleteRange{Key: k, PrevKV: true} }),
		"prefix":  &evaluate.DeleteRange{Key: []byte("k"), End: []byte("l"), PrevKV: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := newLargeBench(t)
			b.eval.Begin(nil)
			_, err := b.eval.Do(evaluate.WithMaxAnswer(t.Context(), allowed*largeValue), op)
			require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
			require.InDelta(t, allowed, b.meanwhileCalls, 1)
			require.Zero(t, b.eval.Len())

			res, err := b.eval.Do(t.Context(), op)
			require.NoError(t, err)
			require.Greater(t, res.Bytes(), largeKeys*largeValue)
		})
	}
}

func TestLargeComparisonsLetRaftRun(t *testing.T) {
	b := newLargeBench(t)
	one := evaluate.Compare{Key: largeKey(0), Target: evaluate.CompareValue, Result: evaluate.CompareNotEqual}
	all := one
	all.End = []byte("l")
	for _, compares := range [][]evaluate.Compare{slices.Repeat([]evaluate.Compare{one}, largeKeys), {all}} {
		b.meanwhileCalls = 0
		results, _ := b.entry(&evaluate.Txn{Compare: compares})
		require.True(t, results[0].Succeeded)
		require.GreaterOrEqual(t, b.meanwhileCalls, largeKeys)
	}
}

// sameValue is a Reader whose Get returns the same KeyValue for every key.
type sameValue struct {
	evaluate.Reader
	kv   *mvccpb.KeyValue
	gets int
}

func (r *sameValue) Get([]byte, int64) (*mvccpb.KeyValue, error) {
	r.gets++
	return r.kv, nil
}

// TestDefaultAnswerLimit sends a small read-only transaction whose answer would have 4 GiB.
func TestDefaultAnswerLimit(t *testing.T) {
	state := &sameValue{Reader: newBench(t).store, kv: &mvccpb.KeyValue{Value: make([]byte, 1<<20)}}
	inner := &evaluate.Txn{Success: slices.Repeat([]evaluate.Op{&evaluate.Range{Key: []byte("k")}}, 64)}
	_, err := evaluate.ReadTxn(t.Context(), state, 1, &evaluate.Txn{Success: slices.Repeat([]evaluate.Op{inner}, 64)})
	require.ErrorIs(t, err, evaluate.ErrAnswerTooLong)
	require.Equal(t, 2048, state.gets)
}

// trackingReader is a Reader that keeps weak pointers to the KeyValues of its cursors.
type trackingReader struct {
	evaluate.Reader
	kvs []weak.Pointer[mvccpb.KeyValue]
	// mostLive is the highest number of KeyValues that were reachable at once.
	mostLive int
}

func (r *trackingReader) live() (n int) {
	runtime.GC()
	for _, kv := range r.kvs {
		if kv.Value() != nil {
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
	c.r.mostLive = max(c.r.mostLive, c.r.live())
	kv, err := c.Cursor.KV(keysOnly)
	c.r.kvs = append(c.r.kvs, weak.Make(kv))
	return kv, err
}

// TestSortedRangeDropsSurplus checks that a sorted range with a small limit never holds the whole range in memory.
func TestSortedRangeDropsSurplus(t *testing.T) {
	b := newLargeBench(t)
	state := &trackingReader{Reader: b.store}
	res, err := evaluate.Read(t.Context(), state, b.store.Revision(), &evaluate.Range{
		Key: []byte("k"), End: []byte("l"), Limit: 2, SortTarget: evaluate.SortByMod, SortOrder: evaluate.SortDescend,
	})
	require.NoError(t, err)
	require.Len(t, state.kvs, largeKeys)
	require.Less(t, state.mostLive, 10)
	require.Equal(t, 2, state.live())
	require.Equal(t, [][]byte{largeKey(99), largeKey(98)}, [][]byte{res.KVs[0].Key, res.KVs[1].Key})
	require.True(t, res.More)
	require.EqualValues(t, largeKeys, res.Count)
}
