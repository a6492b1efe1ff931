package retention

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// DiscoverPlanes adds the control planes in the state to Planes. The caller must keep the databases open.
func (kh *History) DiscoverPlanes(ctx context.Context) error {
	if kh.cfg.Planes == nil {
		return nil
	}
	// Search core, which has keys of every real control plane. Other groups may hold millions of keys.
	return kh.cfg.Planes.Discover(func(span mvcc.Span) ([]byte, error) {
		store := kh.replicas.Core.Store
		if span.Single() {
			store = kh.replicas.Space.Store(kh.replicas.Space.Of(span.Key))
		}
		return store.FirstKey(ctx, span)
	})
}
