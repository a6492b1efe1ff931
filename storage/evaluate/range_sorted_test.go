package evaluate_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// countingReader counts the gets and the scans.
type countingReader struct {
	evaluate.Reader
	reads int
}

func (r *countingReader) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	r.reads++
	return r.Reader.Get(key, rev)
}

func (r *countingReader) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	r.reads++
	return r.Reader.Scan(ctx, span, rev)
}

func TestSortedKeysAreReadOnce(t *testing.T) {
	rig := newEvalRig(t)
	for i := range 70 {
		rig.entry(put(fmt.Sprintf("k%02d", i%50), "v"))
		rig.apply()
	}
	r := &evaluate.Range{Key: []byte("k"), End: []byte("l"), KeysOnly: true, SortTarget: evaluate.SortByVersion}
	whole, err := evaluate.Read(t.Context(), rig.store, rig.store.Revision(), r)
	require.NoError(t, err)
	require.Len(t, whole.KVs, 50)
	reader := &countingReader{Reader: rig.store}
	n := 0
	_, err = evaluate.Stream(t.Context(), reader, rig.store.Revision(), r, &evaluate.Walk{Take: func(kv *mvccpb.KeyValue) error {
		require.Equal(t, fmt.Sprintf("k%02d", (n+20)%50), string(kv.Key), "ties are in key order")
		require.Equal(t, whole.KVs[n].String(), kv.String())
		n++
		return nil
	}})
	require.NoError(t, err)
	require.Equal(t, 50, n)
	require.Equal(t, 1, reader.reads)
}
