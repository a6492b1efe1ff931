package member_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

func TestLeaseRenewBatch(t *testing.T) { simulate(t, testLeaseRenewBatch) }

func testLeaseRenewBatch(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	c.leader().do(&evaluate.LeaseGrant{ID: 1, TTL: 1000})
	c.leader().do(&evaluate.LeaseGrant{ID: -2, TTL: 2000})
	for _, n := range c.nodes {
		ttls, err := n.LeaseRenewBatch(t.Context(), []int64{9, 1, -2, 9, 1})
		require.NoError(t, err)
		require.Equal(t, []int64{0, 1000, 2000, 0, 1000}, ttls)
	}
}
