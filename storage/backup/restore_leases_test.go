package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestDroppedLeaseKeepsItsTTL checks that a restore remembers the TTL of a revoked lease. The restore may stop at a
// revision before the revocation, and then has to recreate the lease.
func TestDroppedLeaseKeepsItsTTL(t *testing.T) {
	lease := mvcc.Lease{ID: 1, TTL: 3600}
	for all, changes := range map[bool][]mvcc.Lease{false: {{ID: lease.ID, TTL: RevokedTTL}}, true: nil} {
		s := newLeaseSet([]mvcc.Lease{lease})
		s.apply(changes, all)
		require.Empty(t, s.live)
		require.Equal(t, []mvcc.Lease{lease}, leasesOf(s.fallback))
	}
}
