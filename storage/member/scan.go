package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// cachedScanKeys is how many keys a Scan reads before it stops filling the block cache.
const cachedScanKeys = 1000

// Scan calls fn for each key of a range, in order, and returns the revision of the read. fn receives a cursor at the
// key, and must not move the cursor.
//
// Scan reads directly from Pebble, and limits its use of Pebble's block cache.
func (m *Member) Scan(ctx context.Context, key, end []byte, serializable bool, fn func(mvcc.Cursor) error) (int64, error) {
	res, err := m.reads.atHead(ctx, m.replicas.Groups, serializable, func(head int64) (evaluate.Result, error) {
		res := evaluate.Result{Revision: head}
		// atHead retries on ErrCompacted. That error occurs only before the first key, so fn never sees a key twice.
		cursor, err := heldReader{m.replicas.Space, m.env}.Scan(ctx, mvcc.SpanOf(key, end), head)
		if err != nil {
			return res, err
		}
		defer func() { _ = cursor.Close() }() // cursor.Err below reports any failure.
		for n := 0; cursor.Next(); n++ {
			if n == cachedScanKeys {
				defer m.state.LimitCacheGrowth()()
			}
			evaluate.Yield(n)
			if err := fn(cursor); err != nil {
				return res, err
			}
		}
		return res, cursor.Err()
	})
	return res.Revision, err
}

// EachVersion calls fn for every version in the state, including compacted versions that are not deleted yet. A key's
// versions are passed together, newest first. fn must not retain its argument.
func (m *Member) EachVersion(ctx context.Context, fn func(*mvcc.Version) error) error {
	return m.env.WithDatabases(ctx, func(ctx context.Context) error {
		upTo := m.Closed()
		rest := m.replicas.All
		for {
			if err := m.replicas.FinishDeletes(ctx, upTo); err != nil {
				return err
			}
			err := m.state.WithCopy(m.replicas.Bytes(), func(db *engine.DB) error {
				for ; len(rest) > 0; rest = rest[1:] {
					if err := rest[0].Store.VersionsIn(ctx, db, mvcc.SpanOf([]byte{0}, []byte{0}), upTo, fn); err != nil {
						return err
					}
				}
				return nil
			})
			// Retry only after ErrTombstonesPending. It means that a raft snapshot with an unfinished bulk delete
			// arrived after the call to FinishDeletes.
			if !errors.Is(err, mvcc.ErrTombstonesPending) {
				return err
			}
		}
	})
}

// EachSize calls fn for each version up to the closed revision, with its share of [Member.Bytes]. fn must not retain
// the key.
func (m *Member) EachSize(ctx context.Context, fn func(key []byte, bytes int64)) error {
	upTo := m.Closed()
	return m.env.WithDatabases(ctx, func(ctx context.Context) error {
		defer m.state.LimitCacheGrowth()()
		for _, s := range m.replicas.Stores() {
			if err := s.EachSize(ctx, upTo, fn); err != nil {
				return err
			}
		}
		return nil
	})
}
