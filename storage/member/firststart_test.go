package member_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestBootstrapIntoRunningClusterIsRefused starts a member with the flags for a new cluster, although the cluster is
// already running. The member must be refused. Its data directory must stay uninitialized, so that the operator
// only has to correct the flags.
func TestBootstrapIntoRunningClusterIsRefused(t *testing.T) {
	simulate(t, testBootstrapIntoRunningClusterIsRefused)
}

func testBootstrapIntoRunningClusterIsRefused(t *testing.T) {
	c := newCluster(t, 1, withStableLeader)
	first := c.nodes[0]
	second := c.add(false)
	second.requireOpenFails("etcdctl member add b --peer-urls=" + second.url)

	_, _, err := first.MemberAdd(t.Context(), []string{second.url}, true)
	require.NoError(t, err)
	second.requireOpenFails("already lists this member, but the flags describe a new cluster: start with --initial-cluster-state=existing")

	second.join = true
	c.open(second)
	require.Equal(t, first.Status().ClusterID, second.Status().ClusterID)
}

// If one of three members was started as a cluster of its own by mistake, the other two still form their
// cluster.
func TestBootstrapWithPeerInOtherCluster(t *testing.T) {
	simulate(t, testBootstrapWithPeerInOtherCluster)
}

func testBootstrapWithPeerInOtherCluster(t *testing.T) {
	c := newCluster(t, 1, nil)
	second := c.add(false)
	third := c.add(false)
	c.open(second, third)
	require.NotEqual(t, c.nodes[0].Status().ClusterID, second.Status().ClusterID)
}

// TestRestoredTwice restores a cluster from a snapshot, and later restores one member again. That member must refuse to
// start, because the second restore has erased its votes and writes.
func TestRestoredTwice(t *testing.T) { simulate(t, testRestoredTwice) }

func testRestoredTwice(t *testing.T) {
	source := newCluster(t, 1, nil)
	file := save(t, source.nodes[0].Member)
	c := newCluster(t, 0, nil)
	for range 3 {
		c.add(false)
	}
	restore := func(n *node) {
		n.fs = engine.NewMem()
		cfg := restoreConfig(t, file, n.fs, c.routes)
		cfg.Name = n.name
		cfg.PeerURLs = []string{n.url}
		cfg.InitialCluster = n.config().InitialCluster
		_, err := member.Restore(t.Context(), cfg)
		require.NoError(t, err)
	}
	for _, n := range c.nodes {
		restore(n)
	}
	late := c.nodes[2]
	c.open(c.nodes[:2]...)
	c.open(late)
	for _, n := range c.nodes[:2] {
		n.awaitPublished()
	}
	late.close()
	restore(late)

	// A restored member asks its peers whether it has run before. Cancel one start, to verify that the next start does
	// not skip this check.
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	cfg := late.config()
	cfg.PeerListeners = nil
	// A cancelled Open waits only a few seconds for its cleanup to unlock the data directory. Freeze the clock, so that
	// this wait cannot time out on a slow machine.
	cfg.Clock = clock.NewManual(clock.Real{}.Now())
	_, err := member.Open(cancelled, cfg)
	require.ErrorIs(t, err, context.Canceled)

	late.requireOpenFails("was restored, so it cannot rejoin")
	late.requireOpenFails("was restored, so it cannot rejoin")
}

func TestLeasesWithoutQuorum(t *testing.T) { simulate(t, testLeasesWithoutQuorum) }

func testLeasesWithoutQuorum(t *testing.T) {
	c := newCluster(t, 3, nil)
	last := c.nodes[0]
	last.do(&evaluate.LeaseGrant{ID: 5, TTL: 600})
	c.eventually(func() bool {
		ids, err := last.Leases(t.Context())
		return err == nil && len(ids) == 1
	}, "the lease is not applied")
	c.nodes[1].close()
	c.nodes[2].close()
	c.eventually(func() bool { return last.Leader() == 0 }, "the last member keeps a leader")
	ids, err := last.Leases(t.Context())
	require.NoError(t, err)
	require.Equal(t, []int64{5}, ids)
}
