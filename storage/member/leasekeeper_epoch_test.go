package member_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A sequencer is about to revoke an expired lease, but loses the leadership first. The lease is then renewed. When the
// member leads again, it must not carry out the stale revocation.
func TestExpiryEndsWithItsEpoch(t *testing.T) { simulate(t, testExpiryEndsWithItsEpoch) }

func testExpiryEndsWithItsEpoch(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	other := c.except(leader)[0]
	leader.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	leader.RevokeExpired(t.Context(), func(context.Context) []int64 {
		for _, to := range []*node{other, leader} {
			c.eventually(func() bool { return c.leader().MoveLeader(t.Context(), to.id()) == nil }, "the leadership does not move")
			_, err := to.LeaseRenew(t.Context(), 7)
			require.NoError(t, err)
		}
		return []int64{7}
	})
	_, err := leader.LeaseRenew(t.Context(), 7)
	require.NoError(t, err)
}

// A deposed sequencer does not know the leases that its successor has granted. It must not report them as gone.
func TestRenewAtDeposedSequencer(t *testing.T) { simulate(t, testRenewAtDeposedSequencer) }

func testRenewAtDeposedSequencer(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	deposed := c.leader()
	other := c.except(deposed)[0]
	id := deposed.id()
	deposed.put("k", "v") // Wait until the epoch has begun.
	resume := hosts[deposed.name].pause(t)
	c.eventually(func() bool { return other.Leader() != 0 && other.Leader() != id }, "no other leader is elected")
	other.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})

	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := deposed.LeaseRenew(ctx, 7)
	require.NotErrorIs(t, err, lease.ErrNotFound)
	resume()
	_, err = deposed.LeaseRenew(t.Context(), 7)
	require.NoError(t, err)
}

// A client revokes an expired lease before the sequencer does, and grants its ID again. The new lease must survive.
func TestExpirySparesReusedID(t *testing.T) { simulate(t, testExpirySparesReusedID) }

func testExpirySparesReusedID(t *testing.T) {
	n := newCluster(t, 1, withStableLeader).nodes[0]
	for i, key := range groupKeys {
		id := int64(i + 1)
		n.do(&evaluate.LeaseGrant{ID: id, TTL: 600})
		n.RevokeExpired(t.Context(), func(context.Context) []int64 {
			n.do(&evaluate.LeaseRevoke{ID: id})
			n.do(&evaluate.LeaseGrant{ID: id, TTL: 600})
			n.do(&evaluate.Put{Key: []byte(key), Value: []byte("v"), Lease: id})
			return []int64{id}
		})
		require.Equal(t, "v", n.get(key))
	}
}

// The late checkpoint of a revoked lease must not shorten a new lease with the same ID.
func TestCheckpointSparesReusedID(t *testing.T) { simulate(t, testCheckpointSparesReusedID) }

func testCheckpointSparesReusedID(t *testing.T) {
	n := newCluster(t, 1, withStableLeader).nodes[0]
	n.do(&evaluate.LeaseGrant{ID: 7, TTL: 305})
	n.do(&evaluate.LeaseRevoke{ID: 7})
	n.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	stored, err := n.CheckpointLeases(t.Context(), lease.Remaining{ID: 7, Seconds: 5})
	require.NoError(t, err)
	require.Equal(t, []mvcc.Lease{{ID: 7, TTL: 600}}, stored)
}
