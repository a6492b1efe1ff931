package member_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// podsIndex is the position of the group "pods" in Member.Groups.
const podsIndex = 3

// --force-new-cluster is refused if some groups have applied a snapshot but core has not. The ID of a multi-group
// change is an index in core's log. That log is behind here, so new changes would get IDs that the other groups have
// already seen.
func TestForceNewClusterDuringRestore(t *testing.T) {
	txn := func(c *cluster) {
		c.nodes[0].do(&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Put{Key: []byte("core"), Value: []byte("v")},
			&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte("v")},
		}})
	}
	t.Run("a multi-group change in the snapshot", func(t *testing.T) { testForceDuringRestore(t, txn, nil) })
	t.Run("a multi-group change in the log", func(t *testing.T) {
		testForceDuringRestore(t, nil, func(c *cluster) {
			txn(c)
			want := c.nodes[0].Groups()[podsIndex]
			require.Equal(t, "pods", want.Name)
			c.eventually(func() bool { return c.nodes[2].Groups()[podsIndex].Applied >= want.Applied }, "the change is not applied")
		})
	})
	t.Run("compacted above its own revision", func(t *testing.T) {
		testForceDuringRestore(t, func(c *cluster) { compact(c, c.nodes[0].put("core", "v")) }, nil)
	})
}

// compact compacts at rev, and waits until the first two members have deleted the compacted versions.
func compact(c *cluster, rev int64) {
	c.nodes[0].do(&evaluate.Compact{Revision: rev})
	for _, n := range c.nodes[:2] {
		c.eventually(func() bool { return n.Compacted() == rev }, "the compaction does not take effect")
		require.NoError(c.t, n.CompactWait(c.t.Context(), rev))
	}
}

func testForceDuringRestore(t *testing.T, before, after func(*cluster)) {
	t.Helper()
	lags := newHalfRestoredNode(t, "core", "pods", restoreSteps{whileDown: before, afterRestore: after})
	err := lags.open()
	if err == nil {
		select {
		case err = <-lags.failed:
		case <-lags.Ready():
		}
		_ = lags.Close() // Close only repeats the error from lags.failed.
	}
	require.ErrorContains(t, err, "its raft groups are inconsistent")
}

const groupLagged = "a raft group on this member has missed changes, so some keys might never expire and " +
	"compactions might fail; to repair this, save a snapshot and restore it"

// After --force-new-cluster, a group that lagged behind core has lost changes for good. The member must log a warning
// and serve requests. Saving and restoring a snapshot must make the groups consistent again.
func TestForceNewClusterWithCoreAhead(t *testing.T) {
	const key = "/registry/pods/leased"
	put := func(c *cluster, key string, lease int64) {
		c.nodes[0].do(&evaluate.LeaseGrant{ID: lease, TTL: 600})
		c.nodes[0].do(&evaluate.Put{Key: []byte(key), Value: []byte("v"), Lease: lease})
	}
	for name, miss := range map[string]func(*cluster){
		"a revocation": func(c *cluster) {
			c.nodes[0].do(&evaluate.LeaseRevoke{ID: 7})
			// Make the revocation unrecoverable. A member can recover only the latest multi-group change from core, so
			// make another one. This put causes such a change, because core must record that the group "pods" now uses
			// lease 8.
			put(c, "/registry/pods/other", 8)
		},
		"a compacted revision": func(c *cluster) {
			c.nodes[0].do(&evaluate.Compact{Revision: c.nodes[0].put("/registry/pods/other", "v")})
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newHalfRestoredNode(t, "pods", "core", restoreSteps{
				setup: func(c *cluster) { put(c, key, 7) },
				afterRestore: func(c *cluster) {
					miss(c)
					want := c.leader().Groups()[0].Applied
					c.eventually(func() bool { return c.nodes[2].Groups()[0].Applied >= want }, "core lags")
				},
			})
			n.c.open(n)
			defer n.close()
			require.Equal(t, "v", n.get(key))
			require.Equal(t, 1, n.log.count(groupLagged))

			fs := engine.NewMem()
			_, err := member.Restore(t.Context(), restoreConfig(t, save(t, n.Member), fs, n.c.routes))
			require.NoError(t, err)
			m := start(t, fs, n.c.routes)
			defer m.Close()
			do(t, m, &evaluate.Compact{Revision: do(t, m, &evaluate.Put{Key: []byte("k")}).Revision})
			_, _ = m.Do(t.Context(), &evaluate.LeaseRevoke{ID: 7}, evaluate.TableVersion{}) // It may have expired already.
			require.NotContains(t, strings.Join(allKeys(t, m), "\n"), key)
		})
	}
}

// A lagging group recovers the last multi-group change from core, but lacks the writes before it. That damages its
// lease index, and makes a bulk delete use a sub-revision twice. The repair in docs/operations/lost-quorum.md must
// work.
func TestForceNewClusterRepairsLastChange(t *testing.T) {
	const (
		key  = "/registry/pods/leased"
		many = "/registry/pods/many/"
	)
	n := newHalfRestoredNode(t, "pods", "core", restoreSteps{
		setup: func(c *cluster) {
			c.nodes[0].do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
			c.nodes[0].do(&evaluate.Put{Key: []byte(key), Lease: 7})
			c.nodes[0].put("z", "")
			for i := range 30 { // Write enough keys for a bulk delete.
				txn := new(evaluate.Txn)
				for j := range 100 {
					txn.Success = append(txn.Success, &evaluate.Put{Key: fmt.Append(nil, many, 100*i+j)})
				}
				c.nodes[0].do(txn)
			}
		},
		afterRestore: func(c *cluster) {
			c.nodes[0].put(key, "without a lease")
			c.nodes[0].do(&evaluate.DeleteRange{Key: []byte(many + "5")})
			c.nodes[0].do(&evaluate.Txn{Success: []evaluate.Op{
				&evaluate.Put{Key: []byte(key), Value: []byte("last")},
				&evaluate.DeleteRange{Key: []byte(many), End: []byte("zz")},
			}})
			want := c.leader().Groups()[0].Applied
			c.eventually(func() bool { return c.nodes[2].Groups()[0].Applied >= want }, "core lags")
		},
	})
	n.c.open(n)
	defer n.close()
	require.Equal(t, "last", n.get(key))
	require.Equal(t, 1, n.log.count("a raft group on this member lacked the last change that spans several groups, and might lack "+
		"earlier changes; stop the member and run pebbledash verify"))
	n.c.eventually(func() bool {
		return n.log.count("a large deletion removed an unexpected set of keys, so this member's data might differ from "+
			"that of other members; compare their hashes (etcdctl endpoint hashkv --cluster)") > 0
	}, "no bulk delete has met the missing write")

	rev := n.put("any", "v")
	n.do(&evaluate.Compact{Revision: rev})
	require.NoError(t, n.CompactWait(t.Context(), rev))
	fs := engine.NewMem()
	_, err := member.Restore(t.Context(), restoreConfig(t, save(t, n.Member), fs, n.c.routes))
	require.NoError(t, err)
	m := start(t, fs, n.c.routes)
	defer m.Close()
	do(t, m, &evaluate.LeaseRevoke{ID: 7})
	require.Contains(t, strings.Join(allKeys(t, m), "\n"), key)
}

// A sequencer logs writes that never reach a quorum, and its successor reuses their revisions. When the old sequencer
// restarts with --force-new-cluster, it must discard those writes.
func TestForceNewClusterDiscardsAbandonedWrites(t *testing.T) {
	const (
		kept      = "/registry/pods/kept"
		abandoned = "/registry/pods/abandoned"
	)
	for held, c := range map[string]struct{ ahead, key string }{"pods": {"core", abandoned}, "core": {"pods", "abandoned"}} {
		t.Run("in "+held, func(t *testing.T) {
			var reused int64
			n := newHalfRestoredNode(t, held, c.ahead, restoreSteps{
				setup: func(cl *cluster) { reused = cl.nodes[0].put(kept, "v") + 1 },
				stop: func(cl *cluster) {
					put := &evaluate.Put{Key: []byte(c.key), Value: []byte("v")}
					abandonWrites(cl, held, 1, put, put)
					txn := &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: []byte("/registry/pods/later"), Value: []byte("v")}}}
					if held == "pods" {
						// Add a key in core to make this a multi-group transaction. Core then stores all of its
						// effects, so the lagging group "pods" can recover its part from core.
						txn.Success = append(txn.Success, &evaluate.Put{Key: []byte("later"), Value: []byte("v")})
					}
					// The transaction normally reuses the revision of the first abandoned write. If it is retried, it
					// can get a higher revision.
					require.GreaterOrEqual(t, cl.nodes[0].do(txn).Revision, reused)
				},
			})
			n.c.open(n)
			defer n.close()
			require.Equal(t, "v", n.get(kept))
			require.Equal(t, "v", n.get("/registry/pods/later"))
			require.Empty(t, n.get(c.key))
			require.Equal(t, 1, n.log.count("discarding unacknowledged writes that a later leader did not keep"))
			require.Greater(t, n.put(c.key, "v"), reused)
		})
	}
}

// A sequencer logs the multi-group transaction A in core, but fails to commit it. Its successor commits transaction B
// at the same index. The old sequencer then receives a snapshot of only the group "pods", so it has B in "pods" but A
// in core. With --force-new-cluster, it must either log a warning or refuse to start.
func TestForceNewClusterWithReplacedDecision(t *testing.T) {
	t.Parallel()
	// Transactions A and B must end at the same log index. But the new sequencer uses up a few indexes to begin its
	// epoch, before it can log B. So make A span many entries. Further elections would use up more,
	// so the time is simulated.
	const pieces = 12
	txn := func(inCore []byte, inPods string) evaluate.Op {
		return &evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Put{Key: []byte("core"), Value: inCore},
			&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte(inPods)},
		}}
	}
	replace := func(c *cluster) {
		index := abandonWrites(c, "core", pieces, txn(make([]byte, (pieces-1)<<20), "abandoned"))
		leader := c.leader()
		for leader.LastIndexOfCore() < index-1 {
			leader.put("filler", "v")
		}
		leader.do(txn(nil, "committed"))
		require.Equal(c.t, index, leader.LastDecision())
	}
	t.Run("refused", func(t *testing.T) {
		simulate(t, func(t *testing.T) {
			newHalfRestoredNode(t, "core", "pods", restoreSteps{stop: replace}).requireOpenFails("raft groups are inconsistent")
		})
	})
	t.Run("compacted", func(t *testing.T) {
		simulate(t, func(t *testing.T) {
			n := newHalfRestoredNode(t, "core", "pods", restoreSteps{stop: replace, whileDown: func(c *cluster) {
				compact(c, c.nodes[0].put("/registry/pods/p", "later"))
			}})
			n.c.open(n)
			defer n.close()
			require.Equal(t, 1, n.log.count("cannot verify that this member has all parts of the last change that spans "+
				"several raft groups: its revision has been compacted"))
		})
	})
}

// abandonWrites leaves ops uncommitted in the log of c.nodes[2]. It makes that member the leader, stops the other
// members, and submits ops. It then stops the leader and restarts the others.
//
// Each op must produce the given number of entries in the given group. The result is the last index of core's log on
// c.nodes[2].
func abandonWrites(c *cluster, group string, entries uint64, ops ...evaluate.Op) uint64 {
	t := c.t
	last := c.nodes[2]
	if leader := c.leader(); leader != last {
		c.eventually(func() bool { return leader.MoveLeader(t.Context(), last.id()) == nil }, "the leadership does not move")
	}
	c.eventually(func() bool {
		return !slices.ContainsFunc(last.Groups(), func(g member.GroupStatus) bool { return g.Leader != last.id() })
	}, "the member does not lead all groups")
	c.requireSameData()
	for _, n := range c.except(last) {
		n.close()
	}
	i := slices.IndexFunc(last.Groups(), func(g member.GroupStatus) bool { return g.Name == group })
	ctx, cancel := context.WithCancel(t.Context())
	var writes sync.WaitGroup
	for _, op := range ops {
		logged := last.Groups()[i].LogEntries
		writes.Go(func() {
			_, err := last.Do(ctx, op, evaluate.TableVersion{})
			assert.Error(t, err)
		})
		c.eventually(func() bool { return last.Groups()[i].LogEntries >= logged+entries }, "the write is not logged")
	}
	cancel()
	writes.Wait()
	index := last.LastIndexOfCore()
	last.close()
	c.open(c.except(last)...)
	return index
}

// restoreSteps are the optional callbacks of newHalfRestoredNode, in the order in which they run.
type restoreSteps struct {
	// setup runs while all members are running.
	setup func(*cluster)
	// stop stops the survivor. By default, the survivor is simply closed.
	stop func(*cluster)
	// whileDown runs while the survivor is down.
	whileDown func(*cluster)
	// afterRestore runs once the survivor has restored the first group.
	afterRestore func(*cluster)
}

// newHalfRestoredNode returns the only survivor of a three-member cluster, stopped and configured with
// --force-new-cluster. The parameter "ahead" names a group that the survivor has restored from a raft snapshot. The
// parameter "held" names a group whose snapshot was held back.
func newHalfRestoredNode(t *testing.T, held, ahead string, steps restoreSteps) *node {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	heldGroup, _ := routes.Lookup(held)
	force := ""
	holds := false
	release := make(chan struct{})
	registries := map[string]*prometheus.Registry{}
	c := &cluster{t: t, routes: routes, configure: func(cfg *member.Config) {
		cfg.SnapshotCount = 50
		cfg.CatchUpEntries = 5
		cfg.ElectionTicks = 50
		if cfg.Name == "c" {
			cfg.ElectionTicks = 1000 // The survivor keeps leading while the others are down.
		}
		cfg.ForceNewCluster = cfg.Name == force
		registries[cfg.Name] = prometheus.NewRegistry()
		cfg.Registerer = registries[cfg.Name]
		if holds && cfg.Name == "c" {
			cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, fmt.Sprintf("ingest-%d-", heldGroup.ID)) {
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
	run := func(step func(*cluster)) {
		if step != nil {
			step(c)
		}
	}
	run(steps.setup)
	c.requireSameData()
	first := map[string]float64{}
	for _, group := range []string{"core", "pods"} {
		first[group] = metricOf(t, registries["c"], "pebbledash_group_applied_index", group)
	}
	run(steps.stop)
	lags.close()
	for i := range 210 {
		c.nodes[0].put(fmt.Sprintf("k%d", i%7), "x")
		c.nodes[0].put(fmt.Sprintf("/registry/pods/%d", i%7), "x")
	}
	run(steps.whileDown)
	for _, n := range c.nodes[:2] {
		for group, index := range first {
			c.eventually(func() bool {
				return metricOf(t, registries[n.name], "pebbledash_group_log_first_index", group) > index+1
			}, "the log is not truncated")
		}
	}
	holds = true
	require.NoError(t, lags.open())
	restored := func(group string) float64 {
		return metricOf(t, registries["c"], "pebbledash_group_snapshots_restored_total", group)
	}
	c.eventually(func() bool { return restored(ahead) >= 1 }, "the group is not restored")
	run(steps.afterRestore)
	require.Zero(t, restored(held))
	crashed := lags.fs.CrashClone(engine.CrashCloneCfg{})
	close(release)
	for _, n := range c.nodes {
		n.close()
	}
	lags.fs = crashed
	force = "c"
	holds = false
	return lags
}

// --force-new-cluster must not append to a log that ends before the applied index, because that would hide the damage.
func TestForceNewClusterWithShortLog(t *testing.T) { simulate(t, testForceNewClusterWithShortLog) }

func testForceNewClusterWithShortLog(t *testing.T) {
	force := false
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.ForceNewCluster = force })
	n := c.nodes[2]
	oldLog := engine.NewMem()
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
		n.requireOpenFails("was synced up to byte")
	}
}

// TestForceNewClusterWithGroupInNewerEpoch gives one group a much higher epoch than core. After --force-new-cluster,
// the member must begin an epoch above that group's, because a group drops entries from older epochs.
func TestForceNewClusterWithGroupInNewerEpoch(t *testing.T) {
	for name, tc := range map[string]struct {
		members int
		inLog   bool
	}{"in the state": {3, false}, "in the log": {3, true}, "of a sole member": {1, false}} {
		t.Run(name, simulated(func(t *testing.T) {
			force := false
			c := newCluster(t, tc.members, func(cfg *member.Config) { cfg.ForceNewCluster = force })
			n := c.nodes[tc.members-1]
			oldState := engine.NewMem()
			n.close()
			_, err := vfs.Clone(n.fs, oldState, "data/state", "state")
			require.NoError(t, err)
			c.open(n)

			const epoch = 1_000_000
			n.FenceLastGroup(epoch)
			c.eventually(func() bool { return n.EpochOfLastGroup() == epoch }, "the fence is not applied")
			require.Less(t, n.Term(), uint64(epoch))
			for _, n := range c.nodes {
				n.close()
			}
			if tc.inLog {
				require.NoError(t, n.fs.RemoveAll("data/state"))
				_, err = vfs.Clone(oldState, n.fs, "state", "data/state")
				require.NoError(t, err)
			}

			force = true
			c.open(n)
			n.put("/registry/pods/p", "v")
			require.Greater(t, n.Term(), uint64(epoch))
			require.Greater(t, n.EpochOfLastGroup(), uint64(epoch))
		}))
	}
}
