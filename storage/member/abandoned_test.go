package member_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// stallFollowers blocks the log writes of all members except the leader, until resume is called or the test ends.
func stallFollowers(t *testing.T, c *cluster, disks map[string]*hangingDisk) (resume func()) {
	t.Helper()
	followers := c.except(c.leader())
	for _, n := range followers {
		disks[n.name].on.Store(true)
	}
	resume = sync.OnceFunc(func() {
		for _, n := range followers {
			close(disks[n.name].release)
		}
	})
	t.Cleanup(resume)
	return resume
}

// A membership change stays in the log after its caller has given up. The next change must be checked against
// the member list that the abandoned change produces. Otherwise a client that retries would add the same member
// twice.
func TestChangeAfterAbandonedChange(t *testing.T) {
	c, disks := newHangingLogCluster(t, withStableLeader)
	leader := c.leader()
	resume := stallFollowers(t, c, disks)
	c.eventually(func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, _, _ = leader.MemberAdd(ctx, []string{"unix://nowhere:1"}, true)
		return leader.HasUnsettledChange()
	}, "the first change does not reach the log")

	// A later retry would get a different member ID, because the ID is a hash of the URLs and the time. Imitate that
	// with an extra URL.
	added := make(chan error, 1)
	go func() {
		_, _, err := leader.MemberAdd(member.WithoutTimeout(t.Context()), []string{"unix://nowhere:1", "unix://nowhere:2"}, true)
		added <- err
	}()
	<-clock.Real{}.After(300 * time.Millisecond) // Keep the disks stalled while the request arrives.
	resume()
	require.ErrorIs(t, <-added, member.ErrPeerURLExists)
	require.Len(t, leader.Members(), 4)
	require.False(t, leader.HasUnsettledChange())
}

// If the caller of MoveLeader gives up while writes are in flight, the leader stays, and the writes succeed.
func TestAbandonedMoveLeader(t *testing.T) {
	c, disks := newHangingLogCluster(t, withStableLeader)
	leader := c.leader()
	to := c.except(leader)[0]
	resume := stallFollowers(t, c, disks)
	put := make(chan error, 1)
	go func() {
		_, err := leader.Do(t.Context(), &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{})
		put <- err
	}()
	c.eventually(func() bool { return leader.InFlightInCore() > 0 }, "the put is not proposed")
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, leader.MoveLeader(ctx, to.id()), context.DeadlineExceeded)

	resume()
	require.NoError(t, <-put)
	to.put("k", "v")
	require.Equal(t, leader.id(), c.leader().id())
}

// TestAbandonedRemoval cancels MemberRemove after the member has left all groups except core. Groups normally copy
// core's membership, but they must not add this member back. The member is about to stop, so in a cluster of two they
// would lose their quorum.
func TestAbandonedRemoval(t *testing.T) { simulate(t, testAbandonedRemoval) }

func testAbandonedRemoval(t *testing.T) {
	stalled := make(chan struct{})
	release := make(chan struct{})
	resume := sync.OnceFunc(func() { close(release) })
	c := newCluster(t, 1, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.RecordsChanged = func(table string) {
			if table == "stall" && cfg.Name == "a" {
				close(stalled)
				<-release
			}
		}
	})
	t.Cleanup(resume) // must run before the members are closed
	leader := c.nodes[0]
	other := c.add(true)
	info, _, err := leader.MemberAdd(t.Context(), []string{other.url}, true)
	require.NoError(t, err)
	c.open(other)
	_, err = leader.MemberPromote(t.Context(), info.ID)
	require.NoError(t, err)
	// Raft drops a membership change while another is pending. This put waits until core has applied all earlier
	// entries, so that raft accepts the MemberRemove below.
	leader.put("core", "v")
	go func() { _, _ = leader.WriteRecords(t.Context(), "stall", 0, nil) }()
	<-stalled // The leader applies nothing more in core.

	ctx, cancel := context.WithCancel(member.WithoutTimeout(t.Context()))
	removed := make(chan error, 1)
	go func() {
		_, err := leader.MemberRemove(ctx, info.ID)
		removed <- err
	}()
	c.eventually(leader.HasUnsettledChange, "the removal is not proposed to core")
	cancel()
	require.ErrorIs(t, <-removed, context.Canceled)
	require.Never(t, func() bool { return leader.Groups()[1].Has(info.ID) }, 300*time.Millisecond, time.Millisecond)

	resume()
	c.eventually(func() bool { return len(leader.Members()) == 1 }, "the removal is not applied")
	for _, key := range groupKeys {
		leader.put(key, "v")
	}
}
