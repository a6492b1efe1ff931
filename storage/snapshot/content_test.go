package snapshot_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

func TestContent(t *testing.T) {
	s := fill(t)
	for s.compacted = range int64(5) {
		_, f := s.write(4)
		want, err := f.Content(t.Context())
		require.NoError(t, err)
		view, err := s.view(4)
		require.NoError(t, err)
		sum, err := snapshot.SumKeys(t.Context(), view)
		view.Close()
		require.NoError(t, err)
		require.Equal(t, want.Keys, sum)

		// Only a version that the compaction drops may differ.
		f.AddVersion(&mvcc.Version{Rev: mvcc.Revision{Main: 2}, Key: []byte("a"), Head: head(2, 2, 1, 7), Value: []byte("other")})
		got, err := f.Content(t.Context())
		require.NoError(t, err)
		require.Equal(t, s.compacted == 4, got == want)
		f.DropAmendments()
		f.DeleteLease(-9)
		got, err = f.Content(t.Context())
		require.NoError(t, err)
		require.Equal(t, want.Keys, got.Keys)
		require.NotEqual(t, want.Tables, got.Tables)
	}
}

func TestDatabaseHasFullTTLs(t *testing.T) {
	path, f := fill(t).write(4)
	require.NoError(t, f.Close())
	require.NoError(t, snapshot.MakeDatabase(path, 1, 1))
	f, err := snapshot.Open(t.Context(), path, true)
	require.NoError(t, err)
	var leases []snapshot.Lease
	require.NoError(t, f.Leases(t.Context(), func(l snapshot.Lease) error {
		leases = append(leases, l)
		return nil
	}))
	require.NoError(t, f.Close())
	require.Equal(t, []snapshot.Lease{{ID: -9, TTL: 70}}, leases)
}
