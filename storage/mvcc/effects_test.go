package mvcc_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// everyEffect encodes one effect of each kind.
func everyEffect() []byte {
	e := mvcc.NewEffects(nil)
	e.LeaseGrant(7, 60)
	e.LeaseCheckpoint(7, 30)
	e.Time(1764597600000)
	e.Revision(2)
	e.Put(0, []byte("key"), mvcc.Head{Create: 2, Version: 1, Lease: 7}, 0, []byte("value"))
	e.Put(1, []byte("other"), mvcc.Head{Create: 2, Version: 1}, 0, nil)
	e.Delete(2, []byte("key"), 7)
	e.LeaseRevoke(7)
	e.Compact(2)
	e.Records("table", 1, []mvcc.RecordWrite{{Key: "a", Value: []byte("1")}, {Key: "b"}})
	return e.Bytes()
}

func TestTruncatedEffects(t *testing.T) {
	s := newScript(t)
	whole := everyEffect()
	cuts := map[int]bool{} // offsets at which an effect ends
	for n := range whole {
		b := s.store.NewBatch()
		if err := b.Add(1, 1, whole[:n]); err == nil {
			cuts[n] = true
		} else {
			require.ErrorContains(t, err, "entry 1: ")
		}
		b.Drop()
	}
	require.Len(t, cuts, 10, "only truncation at the start of one of the ten effects should be accepted")
	require.Equal(t, "none", s.read(`range "\x00" "\x00"`))

	b := s.store.NewBatch()
	require.NoError(t, b.Add(1, 1, whole))
	_, err := b.Commit()
	require.NoError(t, err)
	require.Equal(t, `"other"="" c2 m2 v1`, s.read(`range "\x00" "\x00"`))
	s.checkLayout(t)
}

// TestManyCheckpoints applies many checkpoints in one batch, as a member does when it replays its log. The test hangs
// if each checkpoint searches the earlier ones.
func TestManyCheckpoints(t *testing.T) {
	e := mvcc.NewEffects(nil)
	e.LeaseGrant(1, 600)
	e.LeaseGrant(2, 600)
	e.LeaseGrant(3, 600)
	for range 500_000 {
		e.LeaseCheckpoint(1, 300)
	}
	e.LeaseRevoke(2)
	e.LeaseRevoke(3)
	e.LeaseCheckpoint(2, 200)
	e.LeaseGrant(3, 900)
	e.LeaseCheckpoint(3, 100)
	s := newScript(t)
	b := s.store.NewBatch()
	require.NoError(t, b.Add(1, 1, e.Bytes()))
	_, err := b.Commit()
	require.NoError(t, err)
	leases, err := s.store.AllLeases()
	require.NoError(t, err)
	require.Equal(t, []mvcc.Lease{{ID: 1, TTL: 600, Remaining: 300}, {ID: 3, TTL: 900, Remaining: 100}}, leases)
}

// TestHasApplied applies a change, and checks that HasApplied recognizes it but rejects slightly different changes. The
// answers must be the same before and after a bulk delete's tombstones are written.
func TestHasApplied(t *testing.T) {
	type change struct {
		put, value, deleted, bulkLast string
		bulkKeys, lease               int64
	}
	encode := func(c change) []byte {
		e := mvcc.NewEffects(nil)
		e.Time(1764597600000)
		e.Revision(3)
		e.Put(0, []byte(c.put), mvcc.Head{Create: 3, Version: 1}, 0, []byte(c.value))
		e.Delete(1, []byte(c.deleted), 0)
		e.Bulk(&mvcc.BulkDelete{
			Rev: mvcc.Revision{Sub: 2}, Keys: c.bulkKeys, KeyBytes: c.bulkKeys, Lease: c.lease,
			First: []byte("b"), Last: []byte(c.bulkLast),
		})
		return e.Bytes()
	}
	e := mvcc.NewEffects(nil)
	e.Revision(2)
	for i, key := range []string{"a", "b", "c"} {
		e.Put(int64(i), []byte(key), mvcc.Head{Create: 2, Version: 1, Lease: int64(min(i, 1))}, 0, nil)
	}
	applied := change{"k", "v", "a", "c", 2, 1}
	asRange := change{"k", "v", "a", "c", 2, 0} // deletes the same keys, but by range instead of by lease 1
	s := newScript(t)
	b := s.store.NewBatch()
	require.NoError(t, b.Add(1, 1, append(e.Bytes(), encode(applied)...)))
	_, err := b.Commit()
	require.NoError(t, err)
	for range 2 {
		for _, c := range []change{
			applied,
			asRange,
			{"k", "v", "a", "b", 2, 0},
			{"k", "v", "a", "c", 1, 0},
			{"k", "v", "a", "c", 3, 0},
			{"l", "v", "a", "c", 2, 1},
			{"k", "w", "a", "c", 2, 1},
			{"k", "v", "A", "c", 2, 1},
			{"k", "v", "a", "b", 2, 1},
			{"k", "v", "a", "c", 1, 1},
			{"k", "v", "a", "c", 3, 1},
			{"k", "v", "a", "c", 2, 2},
		} {
			has, err := s.store.HasApplied(t.Context(), encode(c))
			require.NoError(t, err)
			require.Equal(t, c == applied || c == asRange, has, c)
		}
		_, err = s.store.WriteTombstones(t.Context(), 10)
		require.NoError(t, err)
	}
	s.store.Compact(3)
	_, err = s.store.HasApplied(t.Context(), encode(applied))
	require.ErrorIs(t, err, mvcc.ErrCompacted)
}

func TestRevisionsOf(t *testing.T) {
	e := mvcc.NewEffects(everyEffect())
	e.Revision(300)
	e.Bulk(&mvcc.BulkDelete{Keys: 1, KeyBytes: 1, Lease: 1, First: []byte{1}, Last: []byte{1}})
	e.LeaseJoin(1, 1)
	e.LeaseLeave(1, 1)
	e.Revision(301)
	revisions, err := mvcc.RevisionsOf(e.Bytes())
	require.NoError(t, err)
	require.Equal(t, []int64{2, 300, 301}, revisions)

	_, err = mvcc.RevisionsOf(e.Bytes()[:len(e.Bytes())-1])
	require.ErrorContains(t, err, "truncated")
}

func TestEffectsRefused(t *testing.T) {
	k := []byte("k")
	put := func(e *mvcc.Effects, sub int64) {
		e.Put(sub, []byte("k"), mvcc.Head{Create: 2, Version: 1}, 0, nil)
	}
	for _, c := range []struct {
		name, want string
		make       func(*mvcc.Effects)
	}{
		{"put without a revision", "invalid revision 0.0", func(e *mvcc.Effects) { put(e, 0) }},
		{"delete without a revision", "invalid revision 0.0", func(e *mvcc.Effects) { e.Delete(0, []byte("k"), 0) }},
		{"the same revision again", "revision 2 is out of order: the previous revision is 2", func(e *mvcc.Effects) { e.Revision(2); e.Revision(2) }},
		{"the first revision", "revision 1 is out of order: the previous revision is 1", func(e *mvcc.Effects) { e.Revision(1) }},
		{"a negative revision", "revision -1 is out of order: the previous revision is 1", func(e *mvcc.Effects) { e.Revision(-1) }},
		{"a repeated sub-revision", "invalid revision 2.0", func(e *mvcc.Effects) { e.Revision(2); put(e, 0); put(e, 0) }},
		{"a negative sub-revision", "invalid revision 2.-1", func(e *mvcc.Effects) { e.Revision(2); put(e, -1) }},
		{"too large a sub-revision", "invalid revision 2.4294967295", func(e *mvcc.Effects) { e.Revision(2); put(e, 1<<32-1) }},
		{"a compaction twice", "compaction at revision 2 is out of order", func(e *mvcc.Effects) { e.Revision(2); put(e, 0); e.Compact(2); e.Compact(2) }},
		{"a compaction of nothing", "compaction at revision 0 is out of order", func(e *mvcc.Effects) { e.Compact(0) }},
		{"a bulk delete of nothing", "revision 2.0 has an invalid size or key range: 0 keys", func(e *mvcc.Effects) { e.Revision(2); e.Bulk(&mvcc.BulkDelete{First: k, Last: k}) }},
		{"a bulk delete with reversed bounds", "revision 2.0 has an invalid size or key range: 1 keys", func(e *mvcc.Effects) { e.Revision(2); e.Bulk(&mvcc.BulkDelete{Keys: 1, First: []byte("l"), Last: k}) }},
		{"a bulk delete without a revision", "invalid revision 0.0", func(e *mvcc.Effects) { e.Bulk(&mvcc.BulkDelete{Keys: 1, First: k, Last: k}) }},
		{"a put at a sub-revision of a bulk delete", "invalid revision 2.1", func(e *mvcc.Effects) {
			e.Revision(2)
			e.Bulk(&mvcc.BulkDelete{Keys: 2, First: k, Last: k})
			put(e, 1)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t)
			e := mvcc.NewEffects(nil)
			c.make(e)
			b := s.store.NewBatch()
			require.ErrorContains(t, b.Add(1, 1, e.Bytes()), c.want)
			b.Drop()
		})
	}
	t.Run("an unknown kind", func(t *testing.T) {
		s := newScript(t)
		for _, kind := range []byte{0, 14, 255} {
			b := s.store.NewBatch()
			require.ErrorContains(t, b.Add(1, 1, []byte{kind, 1, 1, 1, 1, 1}), "a change has the unknown kind")
			b.Drop()
		}
	})
	t.Run("an entry again", func(t *testing.T) {
		s := newScript(t)
		b := s.store.NewBatch()
		require.NoError(t, b.Add(5, 1, nil))
		require.ErrorContains(t, b.Add(5, 1, nil), "entry 5 is out of order: the previous entry is 5")
		b.Drop()
	})
}

// FuzzAdd adds arbitrary bytes to a store as an entry. The store must refuse or apply the entry, and must be
// readable afterwards, also after reopening.
func FuzzAdd(f *testing.F) {
	whole := everyEffect()
	f.Add(whole)
	for n := range whole {
		f.Add(whole[:n])
	}
	f.Add([]byte{1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01})
	f.Add([]byte{1, 2, 2, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f})             // a length beyond the input
	f.Add([]byte{1, 2, 2, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01, 1, 1}) // a negative length

	compaction := mvcc.NewEffects(nil)
	compaction.Compact(30)
	f.Add(compaction.Bytes())

	var s *script
	n := 0
	f.Fuzz(func(t *testing.T, data []byte) {
		// Each input gets a new group, so that inputs can share a database.
		if n%1000 == 0 {
			if s != nil {
				require.NoError(t, s.db.Close())
			}
			s = &script{fs: engine.NewMem()}
			var err error
			s.db, err = openDB(s.fs)
			require.NoError(t, err)
		}
		n++
		group := mvcc.GroupID(100 + n%1000)
		store, err := mvcc.Open(s.db, group)
		require.NoError(t, err)
		revisions, revisionsErr := mvcc.RevisionsOf(data)
		b := store.NewBatch()
		if err := b.Add(1, 1, data); err != nil {
			b.Drop()
			return
		}
		out, err := b.Commit()
		require.NoError(t, err)
		require.NoError(t, revisionsErr)
		require.Equal(t, slices.Max(append(revisions, 1)), store.Revision())
		readAll(t, store, out)

		again, err := mvcc.Open(s.db, group)
		require.NoError(t, err)
		require.Equal(t, store.Applied(), again.Applied())
		require.Equal(t, store.Revision(), again.Revision())
		require.Equal(t, store.Compacted(), again.Compacted())
		require.NoError(t, again.Scrub(1, func() bool { return true }))
		readAll(t, again, mvcc.Outcome{})
	})
}

// readAll reads a whole store with every read method. If out has events and no compaction, readAll also
// compares the store's changes with out.Events.
func readAll(t *testing.T, store *mvcc.Store, out mvcc.Outcome) {
	t.Helper()
	ctx := context.Background()
	all := mvcc.SpanOf([]byte{0}, []byte{0})
	var events []string
	require.NoError(t, store.Changes(ctx, mvcc.Span{}, store.Compacted(), store.Revision(), func(e *mvccpb.Event) error {
		events = append(events, fmt.Sprintf("%v", e))
		return nil
	}))
	if out.Compacted == 0 && out.Events != nil {
		var want []string
		for _, e := range out.Events {
			want = append(want, fmt.Sprintf("%v", e))
		}
		require.Equal(t, want, events)
	}
	// A compaction may be at a later revision, which another group has made.
	latest := max(store.Revision(), store.Compacted())
	sc, err := store.Scan(ctx, all, latest)
	require.NoError(t, err)
	for sc.Next() {
		kv, err := sc.KV(false)
		require.NoError(t, err)
		one, err := store.Get(kv.Key, latest)
		require.NoError(t, err)
		require.Equal(t, kv.String(), one.String())
	}
	require.NoError(t, sc.Err())
	require.NoError(t, sc.Close())
	require.NoError(t, store.Leases(func(id, _, _ int64) {
		_, err := store.LeaseKeys(id)
		require.NoError(t, err)
	}))
	_, _, err = mvcc.HashKV(ctx, []*mvcc.Store{store}, latest, 0)
	require.NoError(t, err)
}
