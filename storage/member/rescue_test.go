package member_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// brokenDisk is a file system on which the writes below a path fail from some moment on.
type brokenDisk struct {
	engine.FS
	// failure is the error of these writes, or nil.
	failure atomic.Pointer[error]
	// isFull makes the disk report no free space.
	isFull atomic.Bool
	// freeBytes, if not 0, is the free space that the disk reports.
	freeBytes atomic.Uint64
	// maxFiles, if not 0, bounds the files in each affected directory.
	maxFiles atomic.Int64
}

func newBrokenDisk(inner engine.FS, isAffected func(path string) bool) *brokenDisk {
	d := &brokenDisk{}
	d.FS = engine.WrapFaulty(inner, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failure := d.failure.Load(); failure != nil && isWrite(op) && isAffected(op.Path) {
			return *failure
		}
		if limit := d.maxFiles.Load(); limit > 0 && op.Kind == errorfs.OpCreate && isAffected(op.Path) {
			if names, _ := inner.List(inner.PathDir(op.Path)); int64(len(names)) >= limit {
				return syscall.ENOSPC
			}
		}
		return nil
	}))
	return d
}

func (d *brokenDisk) fail(err error) { d.failure.Store(&err) }

func (d *brokenDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if d.isFull.Load() {
		return vfs.DiskUsage{AvailBytes: 8 << 10, TotalBytes: 1 << 40}, nil
	}
	return vfs.DiskUsage{AvailBytes: cmp.Or(d.freeBytes.Load(), 1<<39), TotalBytes: 1 << 40}, nil
}

// isInState spares the raft log, whose own writes are not the subject.
func isInState(path string) bool {
	return strings.Contains(path, "data/state") || strings.Contains(path, "data/checkpoints")
}

// TestReadingNeverHarms reads the only member in every way, after its disk has stopped taking writes. The keys are in
// the memtable, and in files that nothing has read yet.
func TestReadingNeverHarms(t *testing.T) {
	empty := func(fs engine.FS, dir string) error {
		names, err := fs.List(dir)
		for _, name := range names {
			err = errors.Join(err, fs.RemoveAll(fs.PathJoin(dir, name)))
		}
		return err
	}
	for name, harm := range map[string]func(d *brokenDisk, dir string) error{
		"deleted":       func(d *brokenDisk, dir string) error { return d.RemoveAll(dir) },
		"emptied":       func(d *brokenDisk, dir string) error { return empty(d, dir) },
		"state emptied": func(d *brokenDisk, dir string) error { return empty(d, filepath.Join(dir, "state")) },
		"read-only": func(d *brokenDisk, _ string) error {
			d.fail(syscall.EROFS)
			return nil
		},
		"one free inode": func(d *brokenDisk, dir string) error {
			names, err := d.List(filepath.Join(dir, "state"))
			d.maxFiles.Store(int64(len(names) + 1))
			return err
		},
		"nearly full": func(d *brokenDisk, _ string) error {
			d.isFull.Store(true)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			dir := filepath.Join(t.TempDir(), "data")
			disk := newBrokenDisk(engine.OSFS(), isInState)
			routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
			require.NoError(t, err)
			configure := func(cfg *member.Config) {
				withHistory(cfg)
				cfg.Dir = dir
				cfg.Fatal = func(error) {}
			}
			write := func(m *member.Member, round int) {
				for i := range 40 {
					key := fmt.Appendf(nil, "%s/%d-%d", groupKeys[i%4], round, i)
					do(t, m, &evaluate.Put{Key: key, Value: []byte(strings.Repeat(string(key), 100))})
				}
			}
			m := start(t, disk, routes, configure)
			write(m, 0)
			require.NoError(t, m.Close())
			m = start(t, disk, routes, configure)
			defer func() { <-m.Discard() }()
			defer m.Close() // Its last flush may fail.
			write(m, 1)
			earlier, err := m.Checkpoint(ctx)
			require.NoError(t, err)
			require.NoError(t, earlier.Close())
			write(m, 2)
			require.NoError(t, harm(disk, dir))

			path := save(t, m)
			_, err = m.HashKV(ctx, 0)
			require.NoError(t, err)
			_, _, err = m.Hash(ctx)
			require.NoError(t, err)
			_, err = m.SumKeys(ctx)
			require.NoError(t, err)
			require.NoError(t, m.WriteChanges(ctx, earlier.Mark, false, io.Discard))
			require.NoError(t, m.EachVersion(ctx, func(*mvcc.Version) error { return nil }))
			_, err = m.Scan(ctx, []byte{0}, []byte{0}, false, func(mvcc.Cursor) error { return nil })
			require.NoError(t, err)
			require.NoError(t, m.Versions(ctx, &member.VersionsRequest{Key: []byte{0}, End: []byte{0}},
				func(*member.VersionsHead) error { return nil }, func(*member.PastVersion) error { return nil }))
			_, err = m.Checkpoint(ctx)
			require.ErrorIs(t, err, member.ErrUnwritable)
			require.ErrorIs(t, m.Defragment(ctx), member.ErrUnwritable)
			m.CheckFiles(ctx)
			require.NoError(t, m.Err())

			restored := startFromSnapshot(t, path, routes)
			defer restored.Close()
			require.EqualValues(t, 1+3*40, restored.Revision())
			sameStore(t, m, restored)
		})
	}
}

// A backup whose files vanish while it checks them has found no damage.
func TestDeletionDuringBackup(t *testing.T) {
	mem := engine.NewMem()
	var isArmed atomic.Bool
	m := start(t, engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileRead && strings.Contains(op.Path, "checkpoints") && isArmed.Swap(false) {
			return mem.RemoveAll("data")
		}
		return nil
	})), nil, func(cfg *member.Config) { cfg.Fatal = func(error) {} })
	defer m.Discard()
	defer m.Close() // Its last flush fails.
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: make([]byte, 1000)})
	cp, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	defer cp.Close()
	table := slices.IndexFunc(cp.Files, func(f member.CheckpointFile) bool { return engine.IsDataFile(f.Name) })
	isArmed.Store(true)
	_, _, err = cp.Sum(t.Context(), cp.Files[table])
	require.Error(t, err)
	require.NoError(t, m.Err())
}

// Members whose states cannot be flushed still send raft snapshots.
func TestRaftSnapshotNeedsNoFlush(t *testing.T) { simulate(t, testRaftSnapshotNeedsNoFlush) }

func testRaftSnapshotNeedsNoFlush(t *testing.T) {
	disks := map[string]*brokenDisk{}
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		disks[cfg.Name] = newBrokenDisk(cfg.FS, isInState)
		cfg.FS = disks[cfg.Name]
		cfg.CatchUpEntries = 5
	})
	lags := c.nodes[2]
	lags.close()
	for i := range 40 {
		c.nodes[0].put(fmt.Sprint("k", i), "v")
	}
	for _, n := range c.nodes[:2] {
		c.eventually(func() bool { return n.Closed() == c.nodes[0].Revision() }, "the member does not catch up")
		require.NoError(t, n.Flush())
		disks[n.name].fail(syscall.EROFS)
		defer disks[n.name].failure.Store(nil)
	}
	last := c.nodes[0].put("unflushed", "v")
	c.open(lags)
	c.eventually(func() bool { return lags.Closed() >= last }, "the member does not catch up")
	require.Positive(t, lags.log.count("receiving a snapshot"))
	c.requireSameData()
}

// A tight disk refuses only a flush that does not fit.
func TestTightDisk(t *testing.T) { simulate(t, testTightDisk) }

func testTightDisk(t *testing.T) {
	ctx := t.Context()
	disk := newBrokenDisk(engine.NewMem(), isInState)
	m := start(t, disk, nil, withHistory, func(cfg *member.Config) { cfg.MemTableBytes = 16 << 20 })
	defer m.Close()
	key := []byte("/registry/secrets/a/b")
	do(t, m, &evaluate.Put{Key: key, Value: []byte("leaked")})
	do(t, m, &evaluate.Put{Key: key, Value: []byte("new")})
	random := rand.NewChaCha8([32]byte{})
	for i := range 6 {
		value := make([]byte, 1<<20)
		_, _ = random.Read(value)
		do(t, m, &evaluate.Put{Key: fmt.Append(nil, "large", i), Value: value})
	}
	disk.freeBytes.Store(3 << 20)
	_, err := m.Checkpoint(ctx)
	require.ErrorIs(t, err, member.ErrUnwritable)

	require.NoError(t, m.Flush())
	do(t, m, &evaluate.Put{Key: []byte("small")})
	cp, err := m.Checkpoint(ctx)
	require.NoError(t, err)
	require.NoError(t, cp.Close())
	require.NoError(t, m.Defragment(ctx))

	// Only the rewrite of the state lacks room.
	_, _, err = m.Purge(ctx, []mvcc.Span{mvcc.SpanOf(key, nil)}, evaluate.TableVersion{})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return m.PurgeProgress(ctx)[0].Problem != "" }, time.Minute, time.Second)
	require.Regexp(t, "^rewriting the member's data needs .* are free$", m.PurgeProgress(ctx)[0].Problem)
	_, err = disk.Stat("data/history/PURGED")
	require.NoError(t, err)
}

func TestDeletedLockIsHarmless(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	m := start(t, engine.OSFS(), nil, func(cfg *member.Config) { cfg.Dir = dir })
	defer m.Close()
	do(t, m, &evaluate.Put{Key: []byte("k")})
	require.NoError(t, engine.OSFS().Remove(filepath.Join(dir, "state", "LOCK")))
	require.NoError(t, m.Defragment(t.Context()))
	cp, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	require.NoError(t, cp.Close())
}

func TestDeletionIsNoticed(t *testing.T) { simulate(t, testDeletionIsNoticed) }

func testDeletionIsNoticed(t *testing.T) {
	mem := engine.NewMem()
	log := newLog(t)
	m := start(t, mem, nil, func(cfg *member.Config) {
		cfg.Logger = slog.New(log)
		cfg.Fatal = func(error) {}
	})
	defer m.Discard()
	do(t, m, &evaluate.Put{Key: []byte("k")})
	require.NoError(t, mem.RemoveAll("data"))
	require.Eventually(t, func() bool {
		return log.count(`this process may have the last copy of the data; do not stop it, and run "etcdctl snapshot save" now`) > 0
	}, 3*time.Second, time.Second)
	require.NoError(t, m.Err())
	require.Error(t, m.Close())
	require.Equal(t, 1, log.count("stopping the member after a fatal error; files of its data directory were deleted"))
}
