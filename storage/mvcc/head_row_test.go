package mvcc_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// commit applies one revision, whose changes fn adds.
func commit(t *testing.T, s *mvcc.Store, fn func(e *mvcc.Effects, main int64)) mvcc.Outcome {
	t.Helper()
	e := mvcc.NewEffects(nil)
	b := s.NewBatch()
	e.Revision(s.Revision() + 1)
	fn(e, s.Revision()+1)
	require.NoError(t, b.Add(s.Applied().Index+1, 1, e.Bytes()))
	out, err := b.Commit()
	require.NoError(t, err)
	return out
}

func numberedKey(i int64) []byte { return fmt.Appendf(nil, "k/%05d", i) }

// watchedStore is a store that counts its reads of blob files.
type watchedStore struct {
	*mvcc.Store
	db        *engine.DB
	fs        engine.FS
	blobReads atomic.Int64
}

func newWatchedStore(t *testing.T) *watchedStore {
	t.Helper()
	s := new(watchedStore)
	s.fs = engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".blob") {
			s.blobReads.Add(1)
		}
		return nil
	}))
	s.reopen(t)
	t.Cleanup(func() { require.NoError(t, s.db.Close()) })
	return s
}

// reopen empties the caches, and resets the count.
func (s *watchedStore) reopen(t *testing.T) {
	t.Helper()
	if s.db != nil {
		require.NoError(t, errors.Join(s.db.Flush(), s.db.Close()))
	}
	var err error
	s.db, err = openDB(s.fs)
	require.NoError(t, err)
	s.Store = openStore(t, s.db, mvcc.CoreGroup)
	s.blobReads.Store(0)
}

func TestMetadataIsReadWithoutValues(t *testing.T) {
	const keys = 600
	s := newWatchedStore(t)
	write := func() {
		commit(t, s.Store, func(e *mvcc.Effects, main int64) {
			for i := range int64(keys) {
				e.Put(i, numberedKey(i), mvcc.Head{Create: 2, Version: main - 1, Lease: 7}, 7*(main-2), make([]byte, 300))
			}
		})
	}
	blobReads := func() int64 {
		s.reopen(t)
		sc, err := s.Scan(t.Context(), mvcc.Span{}, mvcc.Latest)
		require.NoError(t, err)
		for range keys {
			require.True(t, sc.Next())
			kv, err := sc.KV(true)
			require.NoError(t, err)
			h, _, err := s.Head(kv.Key)
			require.NoError(t, err)
			require.Equal(t, mvcc.Head{Mod: s.Revision(), Create: 2, Version: s.Revision() - 1, Lease: 7}, h)
			got := mvcc.Head{Mod: kv.ModRevision, Create: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease}
			require.Equal(t, h, got)
		}
		require.NoError(t, sc.Close())
		n, err := s.CountSelection(t.Context(), mvcc.Selection{Lease: 7})
		require.NoError(t, err)
		require.EqualValues(t, keys, n.Keys)
		return s.blobReads.Load()
	}
	write()
	older := chunks(t, s.Store, 1<<20)
	for _, wantMore := range []bool{true, true, false} {
		require.Positive(t, blobReads(), "some keys still have the older format")
		s.EnableHeadRows()
		more, err := s.AddHeadRows()
		require.NoError(t, err)
		require.Equal(t, wantMore, more)
	}
	require.Zero(t, blobReads())
	require.Equal(t, older, chunks(t, s.Store, 1<<20), "an older release must not be sent head rows")
	s.EnableHeadRows()
	write()
	require.Zero(t, blobReads())
	mustVerify(t, s.Store)
	s.reopen(t)

	commit(t, s.Store, func(e *mvcc.Effects, _ int64) {
		e.Delete(0, numberedKey(0), 7)
		e.Bulk(&mvcc.BulkDelete{Rev: mvcc.Revision{Sub: 1}, Keys: keys - 1, KeyBytes: 7 * (keys - 1), First: numberedKey(1), Last: numberedKey(keys)})
	})
	commit(t, s.Store, func(e *mvcc.Effects, main int64) { e.Compact(main) })
	require.NoError(t, errors.Join(s.FinishDeletes(t.Context(), mvcc.Latest), s.Scrub(100, func() bool { return true })))
	require.Zero(t, s.blobReads.Load())
	require.Less(t, len(dump(t, s.db, mvcc.CoreGroup)), 10, "deleted keys must leave no head rows")
}
