package watchcache

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// emptyReader is a store without keys. It counts its scans.
type emptyReader struct {
	evaluate.Reader
	scans atomic.Int64
}

func (*emptyReader) Compacted() int64 { return 0 }

func (r *emptyReader) Scan(ctx context.Context, span mvcc.Span, _ int64) (mvcc.Cursor, error) {
	r.scans.Add(1)
	return &cursor{ctx: ctx, span: span, tree: newTree().Iter()}, nil
}

// Lists at a revision that is too old for the cached objects do not load the objects again.
func TestOldListsDoNotReload(t *testing.T) {
	r := newRig(t, Config{Resources: oneResource{}})
	store := &emptyReader{}
	reader := r.hub.CachingReader(store)
	r.put("p/a=1", "-p/a")
	// list lists the resource often enough to load it, and returns the number of scans in the store.
	list := func(revision int64) int64 {
		for range missesBeforeLoad {
			cur, err := reader.Scan(t.Context(), mvcc.SpanOf([]byte("p/"), []byte("p0")), revision)
			require.NoError(t, err)
			require.NoError(t, cur.Close())
		}
		r.hub.resources.loads.Wait()
		return store.scans.Swap(0)
	}
	list(r.store.Revision())
	require.Zero(t, list(r.store.Revision()), "the objects must be cached")
	require.EqualValues(t, missesBeforeLoad, list(1), "each list must scan the store only once")
}
