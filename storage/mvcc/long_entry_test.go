package mvcc_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// longEntry returns an entry with two revisions. The first moves 300 keys to another lease, and the second
// deletes all but one of them.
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

func seedForLongEntry(t *testing.T, s *mvcc.Store) {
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

// TestLongEntry checks that an entry gives the same rows whether it is written in one batch or in several. This must
// also hold if the member stops halfway and applies the entry again.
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
	seedForLongEntry(t, whole)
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
		seedForLongEntry(t, s)
		before := len(dump(t, db, mvcc.CoreGroup))
		// Simulate a crash just before the last batch is written.
		b := s.NewBatch()
		require.NoError(t, b.Add(2, 1, longEntry()))
		b.Drop()
		s = openStore(t, db, mvcc.CoreGroup)
		require.Equal(t, uint64(1), s.Applied().Index)
		kv, err := s.Get([]byte("key001"), s.Revision())
		require.NoError(t, err)
		require.Equal(t, "old", string(kv.Value))
		partly, err := s.IsPartlyApplied()
		require.NoError(t, err)
		require.Equal(t, len(dump(t, db, mvcc.CoreGroup)) > before, partly)
		if partly {
			unfinished++
			_, err = s.Verify(ctx, owns, none)
			require.ErrorContains(t, err, "then stop the member and try again")
		}
		s.SetLongBytes(bytes)
		apply(s)
		sameRows(t, want, dump(t, db, mvcc.CoreGroup))
		partly, err = s.IsPartlyApplied()
		require.NoError(t, err)
		require.False(t, partly)
		_, err = openStore(t, db, mvcc.CoreGroup).Verify(ctx, owns, none)
		require.NoError(t, err)
	}
	require.Equal(t, 3, unfinished)
}

// changesOfKey returns one log entry for each argument. An argument is a space-separated list of changes to the key
// "k". Each change gets its own revision.
func changesOfKey(lists ...string) (entries [][]byte) {
	key := []byte("k")
	main := int64(1)
	now := mvcc.Head{}
	for _, steps := range lists {
		e := mvcc.NewEffects(nil)
		for _, step := range strings.Fields(steps) {
			main++
			e.Revision(main)
			next := mvcc.Head{}
			switch step {
			case "attach": // Put the key with a lease.
				next.Lease = 7
				fallthrough
			case "put": // Put the key without a lease.
				next.Create = cmp.Or(now.Create, main)
				next.Version = now.Version + 1
				e.Put(0, key, next, now.Lease, nil)
			case "delete":
				e.Delete(0, key, now.Lease)
			case "range":
				e.Bulk(&mvcc.BulkDelete{Keys: 1, KeyBytes: 1, First: key, Last: key})
			case "revoke":
				e.Bulk(&mvcc.BulkDelete{Keys: 1, KeyBytes: 1, Lease: now.Lease, First: key, Last: key})
			default:
				panic("unknown step " + step)
			}
			now = next
		}
		entries = append(entries, e.Bytes())
	}
	return entries
}

// TestTombstonesDuringLongEntry finishes a bulk delete while a long entry is partly written, with and without a
// restart. The rows must be the same as if the delete had finished first.
func TestTombstonesDuringLongEntry(t *testing.T) {
	for _, c := range []struct{ before, long string }{
		{"attach range attach", "revoke put"},
		{"attach revoke attach", "revoke put"},
		{"attach range", "attach revoke put"},
		{"attach range", "attach"},
		{"attach range", "put"},
		{"attach range attach", "put"},
		{"attach revoke", "attach delete"},
		{"attach range attach put", "put"},
	} {
		t.Run(c.before+", "+c.long, func(t *testing.T) {
			entries := changesOfKey(c.before, c.long)
			add := func(s *mvcc.Store, i int) *mvcc.Batch {
				b := s.NewBatch()
				require.NoError(t, b.Add(uint64(i+1), 1, entries[i]))
				return b
			}
			finish := func(s *mvcc.Store, b *mvcc.Batch) {
				_, err := b.Commit()
				require.NoError(t, err)
				require.NoError(t, s.FinishDeletes(t.Context(), mvcc.Latest))
			}
			db, _ := openMem(t)
			s := openStore(t, db, mvcc.CoreGroup)
			finish(s, add(s, 0))
			finish(s, add(s, 1))
			want := dump(t, db, mvcc.CoreGroup)

			for _, restart := range []bool{false, true} {
				db, _ := openMem(t)
				s := openStore(t, db, mvcc.CoreGroup)
				_, err := add(s, 0).Commit()
				require.NoError(t, err)
				s.SetLongBytes(1)
				b := add(s, 1)
				require.Positive(t, s.WorkDone(), "no row of the long entry is written")
				if restart {
					b.Drop()
					s = openStore(t, db, mvcc.CoreGroup)
				}
				require.EqualValues(t, 1, s.MissingTombstones())
				require.NoError(t, s.FinishDeletes(t.Context(), mvcc.Latest))
				if restart {
					b = add(s, 1)
				}
				finish(s, b)
				sameRows(t, want, dump(t, db, mvcc.CoreGroup))
			}
		})
	}
}

// TestAdoptDropsPartlyWrittenEntry: Adopt drops all rows of a partly written long entry.
func TestAdoptDropsPartlyWrittenEntry(t *testing.T) {
	adopt := func(db *engine.DB) []rawRow {
		a := mvcc.AdoptConfig{BackupRevision: 2, Revision: 2}
		_, err := mvcc.Adopt(context.Background(), db, []mvcc.GroupID{mvcc.CoreGroup}, a)
		require.NoError(t, err)
		return dump(t, db, mvcc.CoreGroup)
	}
	db, _ := openMem(t)
	seedForLongEntry(t, openStore(t, db, mvcc.CoreGroup))
	want := adopt(db)

	db, _ = openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	s.SetLongBytes(100)
	seedForLongEntry(t, s)
	b := s.NewBatch()
	require.NoError(t, b.Add(2, 1, longEntry()))
	b.Drop()
	sameRows(t, want, adopt(db))
}

// TestStagedPiecesSurviveRestart stores the pieces of a large entry with Batch.Stage. They must keep their order and
// survive a restart, until Unstage drops them.
func TestStagedPiecesSurviveRestart(t *testing.T) {
	db, _ := openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	seedForLongEntry(t, s)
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
		require.Len(t, s.Staged(), 3)
	}
	b := s.NewBatch()
	require.NoError(t, b.Unstage())
	require.Empty(t, b.Staged())
	_, err := b.Commit()
	require.NoError(t, err)
	require.Len(t, dump(t, db, mvcc.CoreGroup), len(want))
	require.Empty(t, openStore(t, db, mvcc.CoreGroup).Staged())
}
