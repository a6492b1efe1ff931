package member_test

import (
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

func withHistory(cfg *member.Config) {
	cfg.History = &member.HistoryConfig{Limits: history.Limits{Retention: time.Hour, MaxBytes: 1 << 30}, Prefix: "/registry"}
}

// TestHistory reads compacted versions from the data directories, including the directory of a killed member.
func TestHistory(t *testing.T) { simulate(t, testHistory) }

func testHistory(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		withHistory(cfg)
	})
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	}
	var want []string
	for i := range 60 {
		n := c.nodes[i%3]
		if i%10 == 9 {
			n.do(&evaluate.DeleteRange{Key: []byte("/registry/pods/a")})
			want = append(want, "deleted")
			continue
		}
		rev := n.put("/registry/pods/a", fmt.Sprint(i))
		want = append(want, fmt.Sprint(i))
		if i%7 == 0 {
			n.do(&evaluate.Compact{Revision: rev})
		}
		if i%20 == 0 {
			require.NoError(t, n.CompactWait(t.Context(), rev))
			n.close()
			c.open(n)
		}
	}
	c.requireSameData()
	for _, n := range c.nodes {
		n.close()
		require.Equal(t, want, n.history("/registry/pods/a"), n.name)
	}

	// With the history disabled, the member keeps no compacted versions.
	a := c.nodes[0]
	c.configure = nil
	c.open(c.nodes...)
	a.close()
	require.Less(t, len(a.history("/registry/pods/a")), 10)
	_, err := a.fs.Stat("data/history")
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestReadsAtEarlierReadIndex(t *testing.T) { simulate(t, testReadsAtEarlierReadIndex) }

// With a read index, linearizable reads need no leader, unless that revision is compacted.
func testReadsAtEarlierReadIndex(t *testing.T) {
	c := newCluster(t, 3, withHistory)
	n := c.nodes[2]
	compacted := n.put("k", "1")
	written := n.put("k", "2")
	n.do(&evaluate.Compact{Revision: written})
	_, err := n.ReadIndex(t.Context())
	require.NoError(t, err)
	c.nodes[0].close()
	c.nodes[1].close()
	for readIndex, isServed := range map[int64]bool{0: false, compacted: false, written: true} {
		ctx := revline.WithReadIndex(t.Context(), readIndex)
		var value string
		err := n.Versions(ctx, &member.VersionsRequest{Key: []byte("k")}, func(*member.VersionsHead) error { return nil },
			func(v *member.PastVersion) error {
				value = string(v.Value)
				return nil
			})
		require.Equal(t, isServed, err == nil && value == "2", "%d: %v", readIndex, err)
		revision, err := n.Scan(ctx, []byte("k"), nil, false, func(mvcc.Cursor) error { return nil })
		require.Equal(t, isServed, err == nil && revision == written, "%d: %v", readIndex, err)
	}
}

// history verifies the member's data directory, and returns the versions of key that are stored there.
func (n *node) history(key string) (all []string) {
	t := n.c.t
	t.Helper()
	d, err := inspect.Open(inspect.Config{Dir: "data", FS: n.fs})
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Close()) }()
	require.NoError(t, d.History(t.Context(), []byte(key), func(v *mvcc.Version) error {
		if v.Tombstone {
			all = append(all, "deleted")
		} else {
			all = append(all, string(v.Value))
		}
		return nil
	}))
	_, _, err = d.VerifyHistory(t.Context(), func(damage string) { t.Error(damage) })
	require.NoError(t, err)
	require.NoError(t, d.Verify(t.Context(), func(d inspect.Damage) { t.Error(d.Error()) }, func(inspect.VerifyResult) {}))
	return all
}

// A member whose disk is full starts again once its history is turned off.
func TestStartFreesSpaceFirst(t *testing.T) { simulate(t, testStartFreesSpaceFirst) }

func testStartFreesSpaceFirst(t *testing.T) {
	c := newCluster(t, 1, withHistory)
	n := c.nodes[0]
	n.close()
	c.configure = func(cfg *member.Config) {
		cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && strings.HasPrefix(op.Path, "data/state/") {
				if _, err := n.fs.Stat("data/history"); err == nil {
					return syscall.ENOSPC
				}
			}
			return nil
		}))
	}
	c.open(n)
}

// failHistoryWrites makes writes to the history's directory fail while broken is true.
func failHistoryWrites(cfg *member.Config, broken *atomic.Bool) {
	cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
		isWrite := op.Kind.ReadOrWrite() == errorfs.OpIsWrite
		if broken.Load() && isWrite && strings.HasPrefix(op.Path, "data/history/") {
			return syscall.EIO
		}
		return nil
	}))
}

// If the history cannot write to its disk, a metric must report the failure, and the member must stay ready.
func TestHistoryFailureMetric(t *testing.T) {
	for _, when := range []string{"off", "never", "at the start", "later"} {
		t.Run(when, simulated(func(t *testing.T) {
			var broken atomic.Bool
			broken.Store(when == "at the start")
			reg := prometheus.NewRegistry()
			c := newCluster(t, 1, func(cfg *member.Config) {
				if when != "off" {
					withHistory(cfg)
				}
				cfg.Registerer = reg
				failHistoryWrites(cfg, &broken)
			})
			n := c.nodes[0]
			c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
			broken.Store(when == "at the start" || when == "later")
			n.put("/registry/pods/a", "1")
			rev := n.put("/registry/pods/a", "2")
			n.do(&evaluate.Compact{Revision: rev})
			require.NoError(t, n.CompactWait(t.Context(), rev))

			require.Equal(t, broken.Load(), metricOf(t, reg, "pebbledash_archive_has_failed", "") == 1)
			wasOpened := metricOf(t, reg, "pebbledash_archive_disk_limit_bytes", "") > 0
			require.Equal(t, when == "never" || when == "later", wasOpened)
			for _, check := range n.Checks() {
				require.NoError(t, check.Run(t.Context()), check.Name)
			}
		}))
	}
}

// A read that began with the history must fail if the history fails. The retry reports that versions are missing.
func TestHistoryFailsBetweenPages(t *testing.T) {
	const key = "/registry/pods/a/b"
	for name, r := range map[string]*member.VersionsRequest{
		"key":       {Key: []byte(key), SmallBatches: true},
		"range":     {Key: []byte("/registry/pods/"), End: []byte("/registry/pods0"), SmallBatches: true},
		"namespace": {Key: []byte("/registry/"), End: []byte("/registry0"), Namespace: "a", SmallBatches: true},
	} {
		t.Run(name, simulated(func(t *testing.T) {
			var broken atomic.Bool
			c := newCluster(t, 1, func(cfg *member.Config) {
				withHistory(cfg)
				failHistoryWrites(cfg, &broken)
			})
			n := c.nodes[0]
			c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
			var rev int64
			for range 40 {
				rev = n.put(key, strings.Repeat("v", 10<<10))
			}
			n.compact(rev)

			err := n.Versions(t.Context(), r, func(h *member.VersionsHead) error {
				require.Zero(t, h.Since)
				return nil
			}, func(*member.PastVersion) error {
				if !broken.Swap(true) {
					rev = n.put(key, "last")
					n.compact(rev)
				}
				return nil
			})
			require.ErrorIs(t, err, member.ErrVersionsDropped)

			h, got, err := n.versions(r)
			require.NoError(t, err)
			require.Equal(t, rev, h.Since)
			require.Equal(t, []string{fmt.Sprintf("%s@%d last", key, rev)}, got)
		}))
	}
}

// A key that contains ".." or "//" must not add other keys to a namespace.
func TestNamespaceWithOddKeys(t *testing.T) { simulate(t, testNamespaceWithOddKeys) }

func testNamespaceWithOddKeys(t *testing.T) {
	c := newCluster(t, 1, withHistory)
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	for range 2 {
		n.put("/registry/example.com/../x", "odd")
		n.put("/registry/example.com//x", "odd")
	}
	n.put("/registry/jobs/shop/a", "outside")
	n.put("/registry/example.com/jobs/shop/a", "outside")
	rev := n.put("/registry/jobs/jobs/a", "inside")
	n.compact(rev)

	_, got, err := n.versions(&member.VersionsRequest{Key: []byte("/registry/"), End: []byte("/registry0"), Namespace: "jobs"})
	require.NoError(t, err)
	require.Equal(t, []string{fmt.Sprintf("/registry/jobs/jobs/a@%d inside", rev)}, got)
}
