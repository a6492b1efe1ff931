package member_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestForceNewCluster checks that the last remaining member keeps all its data, even after a power loss. It serves
// alone, and new members can then join it.
func TestForceNewCluster(t *testing.T) {
	for _, learner := range []bool{false, true} {
		t.Run(fmt.Sprintf("learner=%v", learner), simulated(func(t *testing.T) {
			force := ""
			c := newCluster(t, 2, func(cfg *member.Config) { cfg.ForceNewCluster = cfg.Name == force })
			left := c.add(true)
			left.fs = engine.NewCrashableMem()
			_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{left.url}, true)
			require.NoError(t, err)
			c.open(left)
			if !learner {
				c.eventually(func() bool {
					_, err := c.nodes[0].MemberPromote(t.Context(), left.id())
					return err == nil
				}, "the learner is not ready")
			}
			left.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
			left.do(&evaluate.Put{Key: []byte("leased"), Lease: 7})
			for i := range 20 {
				c.nodes[i%3].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i), fmt.Sprint(i))
			}
			last := left.put("last", "of three")
			mark := backUp(t, left.Member, engine.NewMem()).Mark
			require.NoError(t, left.CheckMark(t.Context(), mark))
			crashed := left.fs.CrashClone(engine.CrashCloneCfg{})
			for _, n := range c.nodes {
				n.close()
			}
			others := c.nodes[:2]
			left.fs = crashed
			force = left.name
			c.open(left)
			require.Len(t, left.Members(), 1)
			require.False(t, left.IsLearner())
			require.ErrorIs(t, left.CheckMark(t.Context(), mark), member.ErrDiverged, "a backup may hold changes that are lost")
			for i := range 20 {
				require.Equal(t, fmt.Sprint(i), left.get(fmt.Sprintf("%s/%d", groupKeys[i%4], i)))
			}
			raised := left.Compacted()
			require.Greater(t, raised, last+1e9)
			require.Equal(t, raised+1, left.put(groupKeys[2], "of one"))
			leases, err := left.Leases(t.Context())
			require.NoError(t, err)
			require.Equal(t, []int64{7}, leases)
			left.do(&evaluate.LeaseRevoke{ID: 7})
			require.Empty(t, left.get("leased"))
			id := left.id()

			// Restart once with --force-new-cluster and once without. The member is already alone, so nothing must
			// change.
			for _, force = range []string{left.name, ""} {
				left.close()
				c.open(left)
				require.Len(t, left.Members(), 1)
				require.Equal(t, id, left.id())
				require.Equal(t, raised, left.Compacted())
			}

			// The old members are refused, and new ones can join.
			for _, n := range others {
				require.NoError(t, n.open())
				c.awaitRemoved(n)
			}
			c.nodes = c.nodes[2:]
			added := c.add(true)
			added.name = "new"
			_, _, err = left.MemberAdd(t.Context(), []string{added.url}, false)
			require.NoError(t, err)
			c.open(added)
			require.Equal(t, "of one", added.get(groupKeys[2]))
			added.put("last", "of two")
			c.requireSameData()
		}))
	}
}

// A member that was removed from its cluster must refuse --force-new-cluster.
func TestForceNewClusterIsRefused(t *testing.T) { simulate(t, testForceNewClusterIsRefused) }

func testForceNewClusterIsRefused(t *testing.T) {
	force := ""
	c := newCluster(t, 2, func(cfg *member.Config) { cfg.ForceNewCluster = cfg.Name == force })
	gone := c.nodes[1]
	var err error
	c.eventually(func() bool { // The remaining member might not have caught up with the leader yet.
		_, err = c.nodes[0].MemberRemove(t.Context(), gone.id())
		return !errors.Is(err, member.ErrUnhealthy)
	}, "the member that stays lags")
	require.NoError(t, err)
	c.awaitRemoved(gone)
	force = gone.name
	gone.requireOpenFails("cannot use --force-new-cluster: this member was removed from the cluster")
}

// --force-new-cluster refuses an empty data directory, so that the member does not serve an empty store.
func TestForceNewClusterNeedsData(t *testing.T) {
	c := &cluster{t: t, configure: func(cfg *member.Config) { cfg.ForceNewCluster = true }}
	for range 3 {
		c.add(false)
	}
	c.nodes[0].requireOpenFails("data contains no member data: check --data-dir")
	for _, n := range c.nodes[1:] {
		require.NoError(t, n.listener.Close())
	}
}

// The flag stays in a member's settings while its cluster grows again.
func TestForgottenForceNewCluster(t *testing.T) { simulate(t, testForgottenForceNewCluster) }

func testForgottenForceNewCluster(t *testing.T) {
	force := ""
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.ForceNewCluster = cfg.Name == force })
	first := c.nodes[0]
	first.close()
	force = first.name
	c.open(first)
	added := c.add(true)
	_, _, err := first.MemberAdd(t.Context(), []string{added.url}, false)
	require.NoError(t, err)
	c.open(added)
	added.put("k", "of two")
	first.close()
	first.requireOpenFails("it is left from the last start")

	force = ""
	c.open(first)
	require.Len(t, first.Members(), 2)
	// After a start without it, the flag is a new wish.
	first.close()
	added.close()
	force = first.name
	c.open(first)
	require.Len(t, first.Members(), 1)
	require.Equal(t, "of two", first.get("k"))
}

// A member that starts with --force-new-cluster must ignore its old peers, which may still be running. Their promises
// ([revline.Promise]) describe the old cluster's logs. Accepting one would make the member close revisions that it has
// yet to assign.
func TestForceNewClusterIgnoresRunningMembers(t *testing.T) {
	var force atomic.Pointer[node]
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		n := force.Load()
		if n == nil {
			return
		}
		// The removal of the old members is not complete until the state is flushed. Delay that flush until one of them
		// has tried to connect.
		cfg.ForceNewCluster = true
		cfg.FS = engine.WrapFaulty(n.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
				assert.Eventually(t, func() bool { return n.log.count("refused a connection from a member") > 0 }, testTimeout, time.Millisecond)
			}
			return nil
		}))
	})
	leader := c.leader()
	left := c.nodes[(slices.Index(c.nodes, leader)+1)%3]
	left.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	left.do(&evaluate.Put{Key: []byte("/registry/pods/leased"), Lease: 7})
	last := left.put("k", "of three")
	left.do(&evaluate.Compact{Revision: last})
	c.requireSameData()
	left.close()
	leader.put("k", "lost")
	lost := leader.put("k", "lost too")

	force.Store(left)
	c.open(left)
	require.Equal(t, "of three", left.get("k"))
	require.Greater(t, left.Compacted(), lost, "the member must not show the revisions of lost writes")
	require.Positive(t, left.log.count("refused a connection from a member"))
	require.Equal(t, left.Compacted()+1, left.put("k", "of one"))
	require.Zero(t, left.log.count(groupLagged))
	require.Error(t, left.Admit(0xabc), "the old cluster may have added members that this member has never heard of")
}
