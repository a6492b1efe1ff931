package member_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// linearizableCalls returns the calls of n that leave its records up to date. Lease 7 must exist.
func linearizableCalls(n *node) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"time to live":    func(ctx context.Context) error { _, err := n.LeaseTimeToLive(ctx, 7, false); return err },
		"keys of a lease": func(ctx context.Context) error { _, err := n.LeaseTimeToLive(ctx, 7, true); return err },
		"leases":          func(ctx context.Context) error { _, err := n.Leases(ctx); return err },
		"members":         func(ctx context.Context) error { _, err := n.LinearizableMembers(ctx); return err },
		"records":         func(ctx context.Context) error { _, _, err := n.LinearizableRecords(ctx, alarm.Table); return err },
	}
}

// A follower and the leader are a quorum of three voters, so the follower's calls need no heartbeats.
func TestCallsOfFollowerNeedNoHeartbeats(t *testing.T) {
	simulate(t, testCallsOfFollowerNeedNoHeartbeats)
}

func testCallsOfFollowerNeedNoHeartbeats(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	leader := c.leader()
	follower := c.except(leader)[0]
	leader.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	c.eventually(leader.LeadersArePlaced, "the follower may still lead a group")
	_, err := follower.ReadIndex(t.Context())
	require.NoError(t, err)
	synctest.Wait()
	release := make(chan struct{})
	defer close(release)
	require.NoError(t, leader.BlockCore(release))

	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond) // This is simulated time.
	defer cancel()
	for name, call := range linearizableCalls(follower) {
		require.NoError(t, call(ctx), name)
	}
	_, err = follower.LeaseRenew(ctx, 7)
	require.NoError(t, err)

	// The follower enters a later term before the leader renews. So the two no longer confirm the renewal.
	resume := hosts[leader.name].pause(t)
	renewed := make(chan error, 1)
	go func() {
		_, err := follower.LeaseRenew(ctx, 7)
		renewed <- err
	}()
	synctest.Wait()
	_, err = follower.TermAfterHeartbeat(leader.id(), follower.Term()+1)
	require.NoError(t, err)
	resume()
	require.ErrorIs(t, <-renewed, context.DeadlineExceeded)
}

// The gateway checks permissions after these calls, without a round of its own.
func TestLinearizableCallsAwaitAllRecords(t *testing.T) {
	simulate(t, testLinearizableCallsAwaitAllRecords)
}

func testLinearizableCallsAwaitAllRecords(t *testing.T) {
	var slowName atomic.Value
	release := make(chan struct{})
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.RecordsChanged = func(table string) {
			if table == "users" && slowName.Load() == cfg.Name {
				<-release
			}
		}
	})
	leader := c.leader()
	follower := c.except(leader)[0]
	slowName.Store(follower.name)
	leader.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	_, err := leader.WriteRecords(t.Context(), "users", 0, []mvcc.RecordWrite{{Key: "k", Value: []byte("v")}})
	require.NoError(t, err)

	calls := linearizableCalls(follower)
	calls["missing lease"] = func(ctx context.Context) error { _, err := follower.LeaseTimeToLive(ctx, 8, false); return err }
	done := make(chan error, len(calls))
	for _, call := range calls {
		go func() { done <- call(t.Context()) }()
	}
	synctest.Wait()
	early := len(done)
	_, err = follower.LeaseRenew(t.Context(), 7)
	close(release)
	require.Zero(t, early)
	require.NoError(t, err, "a renewal must not wait for records")
	for range calls {
		if err := <-done; err != nil {
			require.ErrorIs(t, err, lease.ErrNotFound)
		}
	}
}
