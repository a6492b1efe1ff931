package watchcache

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// cachingReader is a Reader that tries the cache before the store.
type cachingReader struct {
	evaluate.Reader
	rs *resources
}

// CachingReader returns a Reader that gives the same answers as the given store, from the cache where possible.
// CachingReader must be called before Start.
func (h *Hub) CachingReader(store evaluate.Reader) evaluate.Reader {
	h.resources.store = store
	if h.resources.mapper == nil {
		return store
	}
	return cachingReader{store, &h.resources}
}

// canServe reports whether the cache may serve a read at the given revision.
func (cr cachingReader) canServe(revision int64) bool {
	return revision <= cr.rs.published.Load() && revision >= cr.Compacted()
}

// Get implements evaluate.Reader.
func (cr cachingReader) Get(key []byte, revision int64) (*mvccpb.KeyValue, error) {
	if r := cr.rs.get(cr.rs.mapper.ResourcePath(key)); r != nil {
		if cr.canServe(revision) {
			if kv, ok := r.objects.get(key, revision); ok {
				cr.rs.hit(r)
				return kv, nil
			}
		}
		r.misses.Add(1)
	}
	return cr.Reader.Get(key, revision)
}

// Scan implements evaluate.Reader.
func (cr cachingReader) Scan(ctx context.Context, span mvcc.Span, revision int64) (mvcc.Cursor, error) {
	if r := cr.rs.ofSpan(span); r != nil {
		if cr.canServe(revision) {
			if cur, ok := r.objects.scan(ctx, span, revision); ok {
				cr.rs.hit(r)
				return cur, nil
			}
		}
		if !evaluate.IsRepeat(ctx) {
			cr.rs.recordListMiss(r)
		}
	}
	return cr.Reader.Scan(ctx, span, revision)
}
