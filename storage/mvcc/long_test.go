package mvcc_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// longEntry returns an entry that moves 300 keys to another lease, and deletes all but one in the next
// revision.
func longEntry() []byte {
	e := mvcc.NewEffects(nil)
	e.LeaseGrant(8, 60)
	e.Revision(3)
	for i := range int64(300) {
		e.Put(i, fmt.Appendf(nil, "key%03d", i), mvcc.Head{Create: 2, Version: 2, Lease: 8}, 7, []byte("new"))
	}
	e.Revision(4)
	for i := range int64(299) {
		e.Delete(i, fmt.Appendf(nil, "key%03d", i), 8)
	}
	e.Compact(2)
	return e.Bytes()
}

func beforeLongEntry(t *testing.T, s *mvcc.Store) {
	t.Helper()
	e := mvcc.NewEffects(nil)
	e.LeaseGrant(7, 60)
	e.Revision(2)
	for i := range int64(300) {
		e.Put(i, fmt.Appendf(nil, "key%03d", i), mvcc.Head{Create: 2, Version: 1, Lease: 7}, 0, []byte("old"))
	}
	b := s.NewBatch()
	require.NoError(t, b.Add(1, 1, e.Bytes()))
	_, err := b.Commit()
	require.NoError(t, err)
}

// TestLongEntry: writing an entry in several batches gives the same rows as writing it in one, even if the
// member stops halfway and applies the entry again.
func TestLongEntry(t *testing.T) {
	apply := func(s *mvcc.Store) {
		b := s.NewBatch()
		require.NoError(t, b.Add(2, 1, longEntry()))
		out, err := b.Commit()
		require.NoError(t, err)
		require.Len(t, out.Events, 599)
	}
	db, _ := openMem(t)
	whole := openStore(t, db, mvcc.CoreGroup)
	beforeLongEntry(t, whole)
	apply(whole)
	want := dump(t, db, mvcc.CoreGroup)

	ctx := context.Background()
	owns := func([]byte) bool { return true }
	none := func(damage string) { t.Error(damage) }
	unfinished := 0
	for _, bytes := range []int{100, 1000, 5000, 1 << 20} {
		db, _ := openMem(t)
		s := openStore(t, db, mvcc.CoreGroup)
		s.SetLongBytes(bytes)
		beforeLongEntry(t, s)
		before := len(dump(t, db, mvcc.CoreGroup))
		// The member stops when all batches but the last are written.
		b := s.NewBatch()
		require.NoError(t, b.Add(2, 1, longEntry()))
		b.Drop()
		s = openStore(t, db, mvcc.CoreGroup)
		require.Equal(t, uint64(1), s.Applied().Index)
		kv, err := s.Get([]byte("key001"), s.Revision())
		require.NoError(t, err)
		require.Equal(t, "old", string(kv.Value))
		if len(dump(t, db, mvcc.CoreGroup)) > before {
			unfinished++
			_, err = s.Verify(ctx, owns, none)
			require.ErrorContains(t, err, "start and stop the member, then try again")
		}
		s.SetLongBytes(bytes)
		apply(s)
		sameRows(t, want, dump(t, db, mvcc.CoreGroup))
		_, err = openStore(t, db, mvcc.CoreGroup).Verify(ctx, owns, none)
		require.NoError(t, err)
	}
	require.Equal(t, 3, unfinished)
}

// TestAdoptUnfinished: Adopt drops all rows of a partly written long entry.
func TestAdoptUnfinished(t *testing.T) {
	adopt := func(db *engine.DB) []rawRow {
		a := mvcc.Adoption{At: 2, Revision: 2}
		_, err := mvcc.Adopt(context.Background(), db, []mvcc.GroupID{mvcc.CoreGroup}, a)
		require.NoError(t, err)
		return dump(t, db, mvcc.CoreGroup)
	}
	db, _ := openMem(t)
	beforeLongEntry(t, openStore(t, db, mvcc.CoreGroup))
	want := adopt(db)

	db, _ = openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	s.SetLongBytes(100)
	beforeLongEntry(t, s)
	b := s.NewBatch()
	require.NoError(t, b.Add(2, 1, longEntry()))
	b.Drop()
	sameRows(t, want, adopt(db))
}

// TestStaged: staged pieces keep their order and survive a restart, until Unstage drops them.
func TestStaged(t *testing.T) {
	db, _ := openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	beforeLongEntry(t, s)
	want := dump(t, db, mvcc.CoreGroup)
	commit := func(index uint64, pieces ...string) {
		b := s.NewBatch()
		for _, p := range pieces {
			require.NoError(t, b.Stage([]byte(p)))
		}
		require.NoError(t, b.Add(index, 1, nil))
		_, err := b.Commit()
		require.NoError(t, err)
	}
	commit(2, "a", "b")
	dropped := s.NewBatch()
	require.NoError(t, dropped.Stage([]byte("x")))
	dropped.Drop()
	commit(3, "c")
	for range 2 {
		b := s.NewBatch()
		require.Equal(t, [][]byte{[]byte("a"), []byte("b"), []byte("c")}, b.Staged())
		b.Drop()
		s = openStore(t, db, mvcc.CoreGroup)
		require.Equal(t, 3, s.Staged())
	}
	b := s.NewBatch()
	require.NoError(t, b.Unstage())
	require.Empty(t, b.Staged())
	_, err := b.Commit()
	require.NoError(t, err)
	require.Len(t, dump(t, db, mvcc.CoreGroup), len(want))
	require.Zero(t, openStore(t, db, mvcc.CoreGroup).Staged())
}
