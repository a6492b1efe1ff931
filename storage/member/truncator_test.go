package member_test

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// metricOf returns a metric's value for one group, or its sum over all groups if group is empty.
func metricOf(t *testing.T, reg *prometheus.Registry, name, group string) (sum float64) {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	found := false
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			isGroup := func(l *dto.LabelPair) bool { return l.GetName() == "group" && l.GetValue() == group }
			if group == "" || slices.ContainsFunc(m.GetLabel(), isGroup) {
				found = true
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	require.True(t, found || group == "", "there is no metric %s of group %s", name, group)
	return sum
}

// TestSnapshotCount checks that the raft log is truncated after SnapshotCount entries, however small they are. A member
// that has missed these entries must then receive a snapshot.
func TestSnapshotCount(t *testing.T) { simulate(t, testSnapshotCount) }

func testSnapshotCount(t *testing.T) {
	registries := map[string]*prometheus.Registry{}
	c := newCluster(t, 3, func(cfg *member.Config) {
		cfg.SnapshotCount = 50
		cfg.CatchUpEntries = 5
		registries[cfg.Name] = prometheus.NewRegistry()
		cfg.Registerer = registries[cfg.Name]
	})
	lags := c.nodes[2]
	c.requireSameData()
	applied := metricOf(t, registries[lags.name], "pebbledash_group_applied_index", "pods")
	lags.close()
	for i := range 60 {
		c.nodes[i%2].put(fmt.Sprintf("/registry/pods/%d", i), "small")
	}
	for _, n := range c.nodes[:2] {
		c.eventually(func() bool {
			return metricOf(t, registries[n.name], "pebbledash_group_log_first_index", "pods") > applied+1
		}, "a log is not truncated")
		require.Positive(t, metricOf(t, registries[n.name], "pebbledash_group_log_truncations_total", "pods"))
		require.GreaterOrEqual(t, metricOf(t, registries[n.name], "pebbledash_group_log_entries", "pods"), 5.0)
	}
	c.open(lags)
	c.eventually(func() bool { return lags.log.count("receiving a snapshot") > 0 }, "the member did not receive a snapshot")
	c.requireSameData()
}

// laggingCluster is a cluster whose third member is stopped. That member needs a snapshot, because the log of the group
// "pods" was truncated in its absence.
type laggingCluster struct {
	*cluster
	registries  map[string]*prometheus.Registry
	laggingNode *node
}

// newLaggingCluster creates a cluster whose third member lags. wrapFS wraps that member's file system when the member
// restarts.
func newLaggingCluster(t *testing.T, wrapFS func(engine.FS) engine.FS, configure func(*member.Config)) *laggingCluster {
	t.Helper()
	l := &laggingCluster{registries: map[string]*prometheus.Registry{}}
	back := false
	l.cluster = newCluster(t, 3, func(cfg *member.Config) {
		cfg.SnapshotCount = 50
		cfg.CatchUpEntries = 5
		withStableLeader(cfg)
		if configure != nil {
			configure(cfg)
		}
		if back && cfg.Name == "c" {
			cfg.FS = wrapFS(cfg.FS)
		}
		l.registries[cfg.Name] = prometheus.NewRegistry()
		cfg.Registerer = l.registries[cfg.Name]
	})
	l.laggingNode = l.nodes[2]
	// Stop the member only as a follower. Elections add entries to the other groups, which could then need snapshots
	// too.
	l.eventually(func() bool {
		leader := l.leader()
		if leader == l.laggingNode {
			_ = leader.MoveLeader(t.Context(), l.nodes[0].id())
			return false
		}
		return leader.LeadersArePlaced()
	}, "the leads do not leave the third member")
	l.requireSameData()
	applied := l.metric(l.laggingNode, "pebbledash_group_applied_index")
	l.laggingNode.close()
	back = true
	l.write(100, 1000)
	for _, n := range l.nodes[:2] {
		l.awaitTruncated(n, applied)
	}
	// The tests assume that core's leader also leads the group "pods". Wait for that now, because a leadership
	// transfer during a test would start another snapshot.
	l.eventually(l.leader().LeadersArePlaced, "the leads do not settle")
	return l
}

// metric returns the value of a member's metric for the group pods.
func (l *laggingCluster) metric(n *node, name string) float64 {
	l.t.Helper()
	return metricOf(l.t, l.registries[n.name], name, "pods")
}

// write makes the given number of puts to the group "pods". Each value consists of size random bytes, so it
// does not compress.
func (l *laggingCluster) write(times, size int) {
	l.t.Helper()
	value := make([]byte, size)
	for i := range times {
		_, _ = rand.Read(value)
		l.nodes[i%2].put(fmt.Sprintf("/registry/pods/%d", i%70), string(value))
	}
}

// awaitTruncated waits until n has truncated the log of the group "pods" up to index.
func (l *laggingCluster) awaitTruncated(n *node, index float64) {
	l.t.Helper()
	l.eventually(func() bool { return l.metric(n, "pebbledash_group_log_first_index") > index+1 }, "a log is not truncated")
}

// blockIncomingSnapshots returns a file system wrapper that blocks incoming snapshots, and a function that unblocks
// them.
func blockIncomingSnapshots() (fs func(engine.FS) engine.FS, open func()) {
	opened := make(chan struct{})
	return func(fs engine.FS) engine.FS {
		return engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "ingest") {
				<-opened
			}
			return nil
		}))
	}, sync.OnceFunc(func() { close(opened) })
}

// TestLogIsHeld: the leader keeps the entries that are written during a snapshot's transfer, so one
// snapshot is enough.
func TestLogIsHeld(t *testing.T) {
	fs, open := blockIncomingSnapshots()
	defer open()
	l := newLaggingCluster(t, fs, nil)
	leader := l.leader()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return l.laggingNode.log.count("receiving a snapshot") > 0 }, "no snapshot is sent")
	at := l.metric(leader, "pebbledash_group_applied_index")
	l.write(200, 1000)
	// The up-to-date follower truncates its log. The leader must keep its entries for the snapshot's receiver.
	l.awaitTruncated(l.nodes[1-slices.Index(l.nodes, leader)], at)
	require.Greater(t, l.metric(leader, "pebbledash_member_held_log_bytes"), 100_000.0)
	require.LessOrEqual(t, l.metric(leader, "pebbledash_group_log_first_index"), at+1)
	open()
	l.laggingNode.awaitReady()
	l.requireSameData()
	require.Equal(t, 1, l.laggingNode.log.count("receiving a snapshot"))
	// The lagging member has caught up, so the leader can truncate its log again.
	l.write(100, 1000)
	l.awaitTruncated(leader, at+200)
	// The leader may still keep entries for the member that is catching up. It releases them at a later check.
	l.eventually(func() bool { return l.metric(leader, "pebbledash_member_held_log_bytes") == 0 }, "the log is still held")
}

// The leader truncates the log that it has held for a snapshot's receiver, even if the log has fewer than SnapshotCount
// entries and no more writes arrive.
func TestReleasedLogIsTruncated(t *testing.T) {
	fs, open := blockIncomingSnapshots()
	defer open()
	l := newLaggingCluster(t, fs, nil)
	leader := l.leader()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return l.laggingNode.log.count("receiving a snapshot") > 0 }, "no snapshot is sent")
	at := l.metric(leader, "pebbledash_group_applied_index")
	l.write(20, 1000)
	require.NoError(t, leader.Defragment(t.Context())) // This flushes the state.
	require.LessOrEqual(t, l.metric(leader, "pebbledash_group_log_first_index"), at+1)
	open()
	l.laggingNode.awaitReady()
	l.awaitTruncated(leader, at+10)
	require.GreaterOrEqual(t, l.metric(leader, "pebbledash_group_log_entries"), 5.0, "CatchUpEntries must be kept")
}

// TestHeldLogIsBounded writes heavily while a replica receives a snapshot. The leader keeps the new log entries for
// that replica, but must truncate its log once they exceed HeldLogBytes.
func TestHeldLogIsBounded(t *testing.T) {
	fs, open := blockIncomingSnapshots()
	defer open()
	l := newLaggingCluster(t, fs, func(cfg *member.Config) { cfg.HeldLogBytes = 2 << 20 })
	leader := l.leader()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return l.laggingNode.log.count("receiving a snapshot") > 0 }, "no snapshot is sent")
	at := l.metric(leader, "pebbledash_group_applied_index")
	l.write(200, 20_000)
	l.awaitTruncated(leader, at)
	const message = "a member is still too far behind after a snapshot, " +
		"and will need another snapshot; use a faster network link, or reduce the write rate"
	l.eventually(func() bool { return leader.log.count(message) > 0 }, "the leader did not log that it released the log")
	open()
	l.laggingNode.awaitReady()
	l.requireSameData()
}

// A leader with a CORRUPT alarm must send no snapshots. A lagging member gets its snapshot once a healthy member leads.
func TestCorruptLeaderSendsNoSnapshot(t *testing.T) {
	l := newLaggingCluster(t, func(fs engine.FS) engine.FS { return fs }, nil)
	corrupt := l.leader()
	healthy := l.nodes[1-slices.Index(l.nodes, corrupt)]
	_, err := corrupt.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{
		{Key: alarm.Alarm{Kind: alarm.Corrupt, Member: corrupt.id()}.Row(), Value: []byte{}},
		{Key: alarm.Alarm{Kind: alarm.Corrupt}.Row(), Value: []byte{}}, // This alarm blames no member.
	})
	require.NoError(t, err)
	// Raft may have tried a snapshot for the stopped member before the alarm.
	numBefore := corrupt.log.count("sending a snapshot")
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool {
		return corrupt.log.count("could not send a snapshot; retrying with backoff")+l.laggingNode.log.count("receiving a snapshot") > 0
	}, "raft requests no snapshot")
	require.Equal(t, numBefore, corrupt.log.count("sending a snapshot"))
	l.eventually(func() bool { return corrupt.MoveLeader(t.Context(), healthy.id()) == nil }, "the leadership does not move")
	l.laggingNode.awaitReady()
	require.Equal(t, numBefore, corrupt.log.count("sending a snapshot"))
	require.Positive(t, healthy.log.count("sending a snapshot"))
}

// If a leader gets a CORRUPT alarm while sending a snapshot, it must abort the transfer.
func TestCorruptAlarmAbortsSnapshot(t *testing.T) {
	fs, open := blockIncomingSnapshots()
	defer open()
	l := newLaggingCluster(t, fs, nil)
	l.write(70, 500_000) // The snapshot must not fit into the connection's buffers.
	corrupt := l.leader()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return l.laggingNode.log.count("receiving a snapshot") > 0 }, "no snapshot is sent")
	_, err := corrupt.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{
		{Key: alarm.Alarm{Kind: alarm.Corrupt, Member: corrupt.id()}.Row(), Value: []byte{}},
	})
	require.NoError(t, err)
	open()
	l.eventually(func() bool {
		return corrupt.log.count("could not send a snapshot; retrying with backoff") > 0
	}, "the snapshot is not aborted")
	require.Less(t, l.metric(l.laggingNode, "pebbledash_group_applied_index"), l.metric(corrupt, "pebbledash_group_log_first_index"))
}

// TestSnapshotToFullDisk sends a snapshot to a member whose disk is full. The leader must retry with backoff, and
// succeed once there is room. Both members must throttle their log messages about the failures.
func TestSnapshotToFullDisk(t *testing.T) {
	disk := &smallDisk{}
	l := newLaggingCluster(t, func(fs engine.FS) engine.FS { disk.FS = fs; return disk }, nil)
	leader := l.leader()
	failures := func() float64 {
		return metricOf(t, l.registries[leader.name], "etcd_network_snapshot_send_failures", "")
	}
	// The count may already be above 0. The leader may have offered a snapshot to the stopped member before it
	// noticed that the member was down.
	failed := failures()
	began := clock.Real{}.Now()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return failures() >= failed+4 }, "no snapshot is offered again")
	require.Greater(t, clock.Real{}.Since(began), 2900*time.Millisecond, "the retries had no backoff")
	disk.left.Store(1 << 30)
	l.laggingNode.awaitReady()
	l.requireSameData()
	// Poll, because the receiver can be ready before the leader learns of the success.
	l.eventually(func() bool { return leader.log.count("sent a snapshot after earlier failures") > 0 }, "the leader did not log the recovery")
	// Do not expect exactly one log line, because other failed snapshots can cause the same messages.
	for _, lines := range []int{leader.log.count("could not send a snapshot; retrying with backoff"), l.laggingNode.log.count("cannot accept a snapshot")} {
		require.Positive(t, lines)
		require.Less(t, lines, int(failures()), "each attempt was logged")
	}
}
