package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// StoredPrefix returns the --etcd-prefix of a data directory's routes. It returns "" if there are no routes, or if they
// cannot be read. [Open] reports the reason.
func StoredPrefix(dir string) string {
	routes, err := route.Decode(datadir.Survey(DataDirConfig{Dir: dir}).Identity.Routes)
	if err != nil {
		return ""
	}
	return routes.EtcdPrefix()
}

// DiscoverPlanes adds the control planes in this member's state to Config.Planes.
func (m *Member) DiscoverPlanes(ctx context.Context) error {
	return m.withDatabases(ctx, m.history.discoverPlanes)
}

func (kh *keyHistory) discoverPlanes(ctx context.Context) error {
	if kh.cfg.Planes == nil {
		return nil
	}
	// Search core, which has keys of every real control plane. Other groups may hold millions of keys.
	return kh.cfg.Planes.Discover(func(span mvcc.Span) ([]byte, error) {
		store := kh.backend.core.store
		if span.Single() {
			store = kh.backend.space.Store(kh.backend.space.Of(span.Key))
		}
		return store.FirstKey(ctx, span)
	})
}

// EachSize calls fn for each version up to the closed revision, with its share of [Member.Bytes]. fn must not retain
// the key.
func (m *Member) EachSize(ctx context.Context, fn func(key []byte, bytes int64)) error {
	upTo := m.Closed()
	return m.withDatabases(ctx, func(ctx context.Context) error {
		defer m.backend.cache.LimitGrowth()()
		for _, s := range m.backend.stores() {
			if err := s.EachSize(ctx, upTo, fn); err != nil {
				return err
			}
		}
		return nil
	})
}
