package member_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// --force-new-cluster is refused if some groups have applied a snapshot but core has not. The reason is that a
// multi-group change uses its index in core's log as its ID. Core is behind, so it would hand out IDs that the
// other groups have already seen.
func TestForceNewClusterAmidRestore(t *testing.T) {
	txn := func(c *cluster) {
		c.nodes[0].do(&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Put{Key: []byte("core"), Value: []byte("v")},
			&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte("v")},
		}})
	}
	nothing := func(*cluster) {}
	t.Run("a multi-group change in the snapshot", func(t *testing.T) { testForceAmidRestore(t, txn, nothing) })
	t.Run("a multi-group change in the log", func(t *testing.T) {
		testForceAmidRestore(t, nothing, func(c *cluster) {
			txn(c)
			const pods = 3
			want := c.nodes[0].Groups()[pods]
			require.Equal(t, "pods", want.Name)
			c.eventually(func() bool { return c.nodes[2].Groups()[pods].Applied >= want.Applied }, "the change is not applied")
		})
	})
	t.Run("compacted above its own revision", func(t *testing.T) {
		testForceAmidRestore(t, func(c *cluster) {
			rev := c.nodes[0].put("core", "v")
			c.nodes[0].do(&evaluate.Compact{Revision: rev})
			for _, n := range c.nodes[:2] {
				c.eventually(func() bool { return n.Compacted() == rev }, "the compaction does not take effect")
				require.NoError(t, n.CompactWait(t.Context(), rev))
			}
		}, nothing)
	})
}

// testForceAmidRestore calls before while the third member is down, and after once that member has restored pods.
func testForceAmidRestore(t *testing.T, before, after func(*cluster)) {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	force, holdsCore := "", false
	release := make(chan struct{})
	registries := map[string]*prometheus.Registry{}
	c := &cluster{t: t, routes: routes, configure: func(cfg *member.Config) {
		cfg.SnapshotCount, cfg.CatchUpEntries, cfg.ElectionTicks = 50, 5, 50
		cfg.ForceNewCluster = cfg.Name == force
		registries[cfg.Name] = prometheus.NewRegistry()
		cfg.Registerer = registries[cfg.Name]
		if holdsCore && cfg.Name == "c" {
			cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "ingest-1-") {
					<-release
				}
				return nil
			}))
		}
	}}
	for range 3 {
		c.add(false)
	}
	lags := c.nodes[2]
	lags.fs = engine.NewCrashableMem()
	c.open(c.nodes...)
	c.same()
	first := map[string]float64{}
	for _, group := range []string{"core", "pods"} {
		first[group] = metricOf(t, registries["c"], "pebbledash_group_applied_index", group)
	}
	lags.close()
	for i := range 210 {
		c.nodes[0].put(fmt.Sprintf("k%d", i%7), "x")
		c.nodes[0].put(fmt.Sprintf("/registry/pods/%d", i%7), "x")
	}
	before(c)
	for _, n := range c.nodes[:2] {
		for group, index := range first {
			c.eventually(func() bool {
				return metricOf(t, registries[n.name], "pebbledash_group_log_first_index", group) > index+1
			}, "the log is not truncated")
		}
	}
	holdsCore = true
	require.NoError(t, lags.open())
	restored := func(group string) float64 {
		return metricOf(t, registries["c"], "pebbledash_group_snapshots_restored_total", group)
	}
	c.eventually(func() bool { return restored("pods") >= 1 }, "pods are not restored")
	after(c)
	require.Zero(t, restored("core"))
	crashed := lags.fs.CrashClone(engine.CrashCloneCfg{})
	close(release)
	for _, n := range c.nodes {
		n.close()
	}
	lags.fs, force, holdsCore = crashed, "c", false
	if err = lags.open(); err == nil {
		select {
		case err = <-lags.failed:
		case <-lags.Ready():
		}
		_ = lags.Close() // It returns the same error.
	}
	require.ErrorContains(t, err, "an unfinished restore left its raft groups at different points in time")
}

// --force-new-cluster must not append to a log that ends before the applied index, because that would hide the damage.
func TestForceNewClusterWithShortLog(t *testing.T) {
	force := false
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.ForceNewCluster = force })
	n, oldLog := c.nodes[2], engine.NewMem()
	n.close()
	_, err := vfs.Clone(n.fs, oldLog, "data/raft", "raft")
	require.NoError(t, err)
	c.open(n)
	n.put("core", "v")
	n.close()
	require.NoError(t, n.fs.RemoveAll("data/raft"))
	_, err = vfs.Clone(oldLog, n.fs, "raft", "data/raft")
	require.NoError(t, err)

	force = true
	for range 5 {
		n.refused("the last applied entry is")
	}
}
