package member_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leasesAfter fetches the change set that starts after the given [backup.Mark], and returns its leases and its header.
func leasesAfter(t *testing.T, m *member.Member, after backup.Mark) ([]mvcc.Lease, backup.ChangesHead) {
	t.Helper()
	var changes bytes.Buffer
	require.NoError(t, m.WriteChanges(t.Context(), after, false, &changes))
	r, err := backup.NewChangesReader(&changes)
	require.NoError(t, err)
	return r.State.Leases, r.Head
}

// restoredTTLs restores revision rev, or the newest moment if rev is 0. It returns the TTL of each restored lease,
// keyed by ID.
func restoredTTLs(t *testing.T, r *backup.Repository, rev int64) map[int64]int64 {
	t.Helper()
	plan, err := planAt(t, r, rev)
	require.NoError(t, err)
	m := startFromPlan(t, r, plan, 0)
	ids, err := m.Leases(t.Context())
	require.NoError(t, err)
	ttls := map[int64]int64{}
	for _, id := range ids {
		info, err := m.LeaseTimeToLive(t.Context(), id, false)
		require.NoError(t, err)
		ttls[id] = info.GrantedTTL
	}
	require.NoError(t, m.Close())
	return ttls
}

// TestSegmentsCarryChangedLeases checks that a segment normally lists only the leases that have changed. The first
// segment after a restart of the member lists all leases.
func TestSegmentsCarryChangedLeases(t *testing.T) {
	data := engine.NewMem()
	fs := engine.NewMem()
	m := start(t, data, nil)
	r := repositoryOn(t, fs)
	for id := int64(1); id <= 3; id++ {
		do(t, m, &evaluate.LeaseGrant{ID: id, TTL: 1000 * id})
	}
	mark := backUp(t, m, fs).Mark
	leases, head := leasesAfter(t, m, mark)
	require.Empty(t, leases)
	require.Equal(t, mark, head.To)

	do(t, m, &evaluate.LeaseGrant{ID: 4, TTL: 4000})
	do(t, m, &evaluate.LeaseRevoke{ID: 1})
	leases, head = leasesAfter(t, m, mark)
	require.Equal(t, []mvcc.Lease{{ID: 4, TTL: 4000}, {ID: 1, TTL: backup.RevokedTTL}}, leases)
	require.NotEqual(t, mark, head.To, "the follower would not store this segment")
	require.NoError(t, addSegment(t, m, r, &mark))
	require.Equal(t, map[int64]int64{2: 2000, 3: 3000, 4: 4000}, restoredTTLs(t, r, 0))

	do(t, m, &evaluate.LeaseRevoke{ID: 2})
	require.NoError(t, m.Close())
	m = start(t, data, nil)
	leases, head = leasesAfter(t, m, mark)
	require.True(t, head.AllLeases)
	require.Len(t, leases, 2)
	require.NoError(t, addSegment(t, m, r, &mark))
	leases, _ = leasesAfter(t, m, mark)
	require.Empty(t, leases)
	require.Equal(t, map[int64]int64{3: 3000, 4: 4000}, restoredTTLs(t, r, 0))
	require.NoError(t, m.Close())
}

// TestRestoredKeysHaveTheirLeases checks that a restore brings back the lease of every restored key. It covers a lease
// whose grant is missing from the backup, and a very short-lived lease.
func TestRestoredKeysHaveTheirLeases(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	r := repositoryOn(t, fs)
	mark := backUp(t, m, fs).Mark
	// Simulate losing the backup file that contains this grant. The loss goes unnoticed, because a grant creates no
	// revision.
	do(t, m, &evaluate.LeaseGrant{ID: 1, TTL: 1000})
	_, lost := leasesAfter(t, m, mark)
	mark = lost.To
	do(t, m, &evaluate.Put{Key: []byte("a"), Lease: 1})
	// This lease is granted and revoked within one segment.
	do(t, m, &evaluate.LeaseGrant{ID: 2, TTL: 2000})
	inside := do(t, m, &evaluate.Put{Key: []byte("b"), Lease: 2}).Revision
	do(t, m, &evaluate.LeaseRevoke{ID: 2})
	require.NoError(t, addSegment(t, m, r, &mark))
	require.Equal(t, map[int64]int64{1: 1000, 2: 2000}, restoredTTLs(t, r, inside))
	require.Equal(t, map[int64]int64{1: 1000}, restoredTTLs(t, r, 0))
	require.NoError(t, m.Close())
}
