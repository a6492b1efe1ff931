package mvcc_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// rawKey returns the key of a row in one of the core group's tables.
func rawKey(table byte, rest string) []byte {
	return engine.AppendPrefix(append([]byte{0, 1, table}, rest...))
}

func rawVersion(key string, main, sub int64) []byte {
	return engine.AppendVersion(append([]byte{0, 1, 'k'}, key...), main, sub)
}

// TestDamagedMeta opens stores with corrupt metadata.
func TestDamagedMeta(t *testing.T) {
	for _, c := range []struct{ name, row, value, want string }{
		{"short applied index", "applied", "short", "the stored applied index is malformed"},
		{"short compacted revision", "compacted", "\x05", "metadata row compacted is not a valid revision"},
		{"short scrubbed revision", "scrubbed", "", "metadata row scrubbed is not a valid revision"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t)
			s.apply([]string{"put a 1", "put a 2", "compact 2"})
			require.NoError(t, s.db.Set(rawKey('m', c.row), []byte(c.value), engine.NoSync))
			_, err := mvcc.Open(s.db, mvcc.CoreGroup)
			require.ErrorContains(t, err, c.want)
		})
	}
}

// TestDamagedRows checks that reads of invalid rows fail.
func TestDamagedRows(t *testing.T) {
	ctx := context.Background()
	all := mvcc.SpanOf([]byte{0}, []byte{0})
	get := func(s *mvcc.Store) error { _, err := s.Get([]byte("a"), 3); return err }
	head := func(s *mvcc.Store) error { _, _, err := s.Head([]byte("a")); return err }
	scan := func(s *mvcc.Store) error {
		sc, err := s.Scan(ctx, all, 3)
		if err != nil {
			return err
		}
		defer func() { _ = sc.Close() }()
		for sc.Next() {
			if _, err := sc.KV(false); err != nil {
				return err
			}
		}
		return sc.Err()
	}
	changes := func(s *mvcc.Store) error {
		return s.Changes(ctx, all, 1, 3, func(*mvccpb.Event) error { return nil })
	}
	hash := func(s *mvcc.Store) error { _, _, _, err := s.HashKV(ctx, 0); return err }
	scrub := func(s *mvcc.Store) error { return s.Scrub(100, func() bool { return true }) }
	leases := func(s *mvcc.Store) error { return s.Leases(func(_, _, _ int64) {}) }

	for _, c := range []struct {
		name       string
		key, value []byte
		want       string
		reads      map[string]func(*mvcc.Store) error
	}{
		{
			"a record cut short", rawVersion("a", 3, 0),
			[]byte{2, 2},
			"mvcc: malformed key-value record (2 bytes) at revision 3",
			map[string]func(*mvcc.Store) error{"get": get, "head": head, "scan": scan, "changes": changes, "hash": hash},
		},
		{
			"a version that is no version", rawKey('k', "a"),
			[]byte{2, 2, 0},
			"metadata is malformed",
			map[string]func(*mvcc.Store) error{"scan": scan},
		},
		{
			"a revision without a version", rawKey('r', "\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x09"), []byte("a"),
			`mvcc: the database is damaged: the data for revision 3.9 of key "a" is missing`,
			map[string]func(*mvcc.Store) error{"changes": changes, "hash": hash},
		},
		{
			"a short revision", rawKey('r', "\x00\x00\x00\x00\x00\x00\x00\x03\x05"), []byte("a"), "in the revision index has the wrong length",
			map[string]func(*mvcc.Store) error{"changes": changes, "hash": hash, "scrub": scrub},
		},
		{
			"a lease cut short", rawKey('l', "\x00\x00\x00\x00\x00\x00\x00\x07"),
			[]byte{60},
			"mvcc: a stored lease is malformed: 3c",
			map[string]func(*mvcc.Store) error{"leases": leases},
		},
		{
			"a lease without an ID", rawKey('l', ""),
			[]byte{60, 60},
			"mvcc: a stored lease has a malformed key: 00016c00",
			map[string]func(*mvcc.Store) error{"leases": leases},
		},
	} {
		for name, read := range c.reads {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				s := newScript(t)
				s.apply([]string{"put a 1", "put a 2"})
				require.NoError(t, read(s.store))
				require.NoError(t, s.db.Set(c.key, c.value, engine.NoSync))
				if name == "scrub" {
					s.apply([]string{"compact 3"})
				}
				require.ErrorContains(t, read(s.store), c.want)
			})
		}
	}
}

// TestVerifyLastTable checks that Verify does not loop forever on a row in table 0xff. That table lies outside the
// group's key range.
func TestVerifyLastTable(t *testing.T) {
	s := newScript(t)
	for _, key := range [][]byte{rawKey(0xfe, "a"), rawKey(0xff, ""), rawKey(0xff, "a")} {
		require.NoError(t, s.db.Set(key, nil, engine.NoSync))
	}
	var found []string
	_, err := s.store.Verify(t.Context(), func([]byte) bool { return true }, func(damage string) {
		require.NotContains(t, found, damage)
		found = append(found, damage)
	})
	require.NoError(t, err)
	require.Contains(t, found, "unknown table '\u00fe'")
}

// TestVerifyShortKeys checks that Verify reports each row whose key is too short for a member to load.
func TestVerifyShortKeys(t *testing.T) {
	s := newScript(t)
	for _, key := range [][]byte{rawKey('c', ""), rawKey('j', ""), rawKey('l', ""), rawKey('l', "a")} {
		require.NoError(t, s.db.Set(key, []byte{60, 60}, engine.NoSync))
	}
	var found []string
	_, err := s.store.Verify(t.Context(), func([]byte) bool { return true }, func(damage string) { found = append(found, damage) })
	require.NoError(t, err)
	require.Equal(t, []string{
		"mvcc: a member record has a malformed key: 00016300",
		"mvcc: malformed key in the table that maps leases to raft groups: 00",
		"mvcc: a stored lease has a malformed key: 00016c00",
		"mvcc: a stored lease has a malformed key: 00016c6100",
	}, found)
}

// TestExportEmptyMeta checks that Export does not mistake an empty metadata row for a missing one.
func TestExportEmptyMeta(t *testing.T) {
	s := newScript(t)
	require.NoError(t, s.db.Set(rawKey('m', "applied"), nil, engine.NoSync))
	_, err := s.store.Export(1 << 10)
	require.ErrorContains(t, err, "the stored applied index is malformed")
}
