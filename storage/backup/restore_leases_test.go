package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestDroppedLeaseKeepsItsTTL checks that a restore remembers a lease's TTL when a change set drops the lease.
// The lease may have been revoked after the set's last revision. In that case the restored state still has the
// lease's keys, and needs the TTL.
func TestDroppedLeaseKeepsItsTTL(t *testing.T) {
	lease := mvcc.Lease{ID: 1, TTL: 3600}
	for all, changes := range map[bool][]mvcc.Lease{false: {{ID: lease.ID, TTL: RevokedTTL}}, true: nil} {
		s := newLeaseSet([]mvcc.Lease{lease})
		s.apply(changes, all)
		require.Empty(t, s.live)
		require.Equal(t, []mvcc.Lease{lease}, leasesOf(s.fallback))
	}
}
