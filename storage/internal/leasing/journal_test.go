package leasing

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestLeaseJournal checks that a journal refuses a cursor if some of the changes since that cursor have been dropped.
func TestLeaseJournal(t *testing.T) {
	var j journal
	j.add(mvcc.Lease{ID: 1})
	require.Empty(t, j.changes, "the journal has not started")
	oldest := j.Cursor()
	for range maxJournaledLeases - 1 {
		j.add(mvcc.Lease{ID: 2})
	}
	recent := j.Cursor()
	want := []mvcc.Lease{{ID: 3}, {ID: 4}}
	for _, l := range want {
		j.add(l)
	}
	_, ok := j.since(oldest)
	require.False(t, ok)
	got, ok := j.since(recent)
	require.True(t, ok)
	require.Equal(t, want, got)

	j.reset()
	require.Equal(t, oldest.Position, j.Cursor().Position)
	_, ok = j.since(oldest)
	require.False(t, ok)
}
