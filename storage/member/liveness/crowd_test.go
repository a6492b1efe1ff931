package liveness

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

// Each renewal needs a confirmation of the leadership, as reads do. Core refuses those beyond its limit.
func TestCrowdOfRenewalsLeavesRoomForReads(t *testing.T) {
	simulate(t, "leader", setup{size: 3}, func(c *cluster) {
		c.do(&evaluate.LeaseGrant{ID: 1, TTL: 60})
		leader := c.members[c.leader()]
		var crowd sync.WaitGroup
		var numEnded, numFailed atomic.Int64
		for range 2 * group.MaxPendingReads {
			crowd.Go(func() {
				if _, err := leader.LeaseRenew(c.t.Context(), 1); err != nil {
					numFailed.Add(1)
				}
				numEnded.Add(1)
			})
		}
		synctest.Wait()
		numWaiting := 2*group.MaxPendingReads - numEnded.Load()
		_, err := leader.ReadIndex(c.t.Context())
		crowd.Wait()
		require.NoError(c.t, err)
		require.Zero(c.t, numFailed.Load())
		require.Greater(c.t, numWaiting, int64(group.MaxPendingReads), "the renewals did not wait together")
	})
}
