package member_test

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestLogsMoveToFiles checks that an upgraded member moves its raft logs from the database to files. The test cuts the
// power at every step of the move.
func TestLogsMoveToFiles(t *testing.T) {
	older := func(cfg *member.Config) { cfg.Formats = group.LogFileFormats - 1 }
	fs := engine.NewCrashableMem()
	m := start(t, fs, nil, older)
	for i := range 50 {
		do(t, m, &evaluate.Put{Key: fmt.Appendf(nil, "k%02d", i), Value: []byte(strings.Repeat("v", 100*i))})
	}
	rev := m.Revision()
	require.NoError(t, m.Close())
	logs := func(fs engine.FS) string {
		names, err := fs.List("data")
		require.NoError(t, err)
		slices.Sort(names)
		return strings.Join(slices.DeleteFunc(names, func(name string) bool { return name != "log" && name != "raft" }), " ")
	}
	require.Equal(t, "log", logs(fs))

	// Upgrade the member, and wait until it has raised its format level. Its next start will then move the raft logs
	// from the database to files.
	m = start(t, fs, nil)
	require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, time.Minute, time.Millisecond)
	do(t, m, &evaluate.Put{Key: []byte("last")})
	rev++
	// Some writes are now only in the log.
	fs = fs.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())
	require.Equal(t, "log", logs(fs))

	var mu sync.Mutex // guards crashed and moving: Pebble writes from several goroutines
	crashed := []*engine.MemFS{}
	moving := true
	m = start(t, engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		reads := op.Kind == errorfs.OpFileReadAt || op.Kind == errorfs.OpFileRead
		mu.Lock()
		defer mu.Unlock()
		if moving && !reads && (strings.HasPrefix(op.Path, "data/raft") || strings.HasPrefix(op.Path, "data/log")) {
			crashed = append(crashed, fs.CrashClone(engine.CrashCloneCfg{}))
		}
		return nil
	})), nil)
	mu.Lock()
	moving = false
	mu.Unlock()
	require.Equal(t, rev, m.Revision())
	require.Equal(t, "raft", logs(fs))
	require.NoError(t, m.Close())
	require.Greater(t, len(crashed), 10)
	found := map[string]int{}
	for _, fs := range crashed {
		found[logs(fs)]++
		m := start(t, fs, nil)
		require.Equal(t, rev, m.Revision())
		require.Equal(t, "raft", logs(fs))
		require.NoError(t, m.Close())
	}
	require.Positive(t, found["log"])
	require.Positive(t, found["log raft"])
	require.Positive(t, found["raft"])
}

// TestDiskFullWhileLogsMove fills the disk while a member moves its raft logs from a database to files. The member must
// stop with an error, and start again once there is room.
func TestDiskFullWhileLogsMove(t *testing.T) {
	fs := engine.NewCrashableMem()
	m := start(t, fs, nil, func(cfg *member.Config) { cfg.Formats = group.LogFileFormats - 1 })
	do(t, m, &evaluate.Put{Key: []byte("k")})
	rev := m.Revision()
	require.NoError(t, m.Close())
	m = start(t, fs, nil)
	require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, time.Minute, time.Millisecond)
	require.NoError(t, m.Close())
	full := engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWriteAt && strings.HasPrefix(op.Path, "data/raft") {
			return syscall.ENOSPC
		}
		return nil
	}))
	_, err := member.Open(t.Context(), member.Config{
		Dir: "data", FS: full, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", PeerURLs: []string{"http://127.0.0.1:2380"},
		Logger: slog.New(slog.DiscardHandler),
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	m = start(t, fs.CrashClone(engine.CrashCloneCfg{}), nil) // A crash releases the lock.
	require.Equal(t, rev, m.Revision())
	require.NoError(t, m.Close())
}

// TestNoRoomForLogFiles starts a member whose disk has no room to copy the raft logs from the database to log
// files. The member must keep the logs in the database, and move them at a later start, when there is room.
func TestNoRoomForLogFiles(t *testing.T) {
	disk := &smallDisk{FS: engine.NewMem()}
	disk.left.Store(1 << 30)
	m := start(t, disk, nil, func(cfg *member.Config) { cfg.Formats = group.LogFileFormats - 1 })
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: make([]byte, 1<<20)})
	require.NoError(t, m.Close())
	m = start(t, disk, nil)
	require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, time.Minute, time.Millisecond)
	require.NoError(t, m.Close())

	for _, left := range []uint64{10 << 20, 64 << 20, 1 << 30} {
		disk.left.Store(left)
		m = start(t, disk, nil)
		do(t, m, &evaluate.Put{Key: []byte("k")})
		require.NoError(t, m.Close())
		names, err := disk.List("data")
		require.NoError(t, err)
		require.Equal(t, left < 1<<30, slices.Contains(names, "log"), "%d bytes are left", left)
		require.Equal(t, left == 1<<30, slices.Contains(names, "raft"))
		require.NotContains(t, names, "raft.tmp")
	}
}

// A start removes the old database from log/, but keeps what an operator has put there.
func TestOtherFilesInLogDir(t *testing.T) {
	fs := engine.NewMem()
	require.NoError(t, start(t, fs, nil).Close())
	require.NoError(t, fs.MkdirAll("data/log", 0o700))
	others := []string{"pebbledash.log", "0000000000000001-0123456789012345.log"}
	for _, name := range append(others, "000002.log", "MANIFEST-000001") {
		f, err := fs.Create("data/log/"+name, "test")
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	require.NoError(t, start(t, fs, nil).Close())
	names, err := fs.List("data/log")
	require.NoError(t, err)
	require.ElementsMatch(t, others, names)

	// The operator's files must not be mistaken for raft logs.
	require.NoError(t, fs.RemoveAll("data/raft"))
	_, err = member.OpenDataDir(member.DataDirConfig{Dir: "data", FS: fs})
	require.ErrorContains(t, err, "is missing the subdirectory raft/")
}

// An operator's file in log/ may be named like Pebble's WAL.
func TestForeignFileNamedLikeWAL(t *testing.T) {
	fs := engine.NewMem()
	require.NoError(t, start(t, fs, nil).Close())
	require.NoError(t, fs.MkdirAll("data/log", 0o700))
	f, err := fs.Create("data/log/20250101.log", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.NoError(t, start(t, fs, nil).Close())
	_, err = fs.Stat("data/log/20250101.log")
	require.NoError(t, err)

	// The file must not be mistaken for the raft logs if raft/ is missing, or is an empty mount point.
	require.NoError(t, fs.RemoveAll("data/raft"))
	cfg := member.Config{
		Dir: "data", FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		PeerURLs: []string{"http://127.0.0.1:2380"}, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler),
	}
	for _, want := range []string{"is missing the subdirectory raft/", "its raft log is missing"} {
		_, openErr := member.Open(t.Context(), cfg)
		names, err := fs.List("data/log")
		require.NoError(t, err)
		require.Equal(t, []string{"20250101.log"}, names)
		require.ErrorContains(t, openErr, want)
		require.NoError(t, fs.MkdirAll("data/raft", 0o700))
	}
}

// A new member keeps the symbolic links that an operator has prepared.
func TestExistingSymlinksAreKept(t *testing.T) {
	for _, join := range []bool{false, true} {
		t.Run(fmt.Sprint("join=", join), simulated(func(t *testing.T) {
			dir := t.TempDir()
			raft := t.TempDir()
			require.NoError(t, os.Symlink(raft, dir+"/raft"))
			require.NoError(t, os.Symlink(t.TempDir(), dir+"/log"))
			c := newCluster(t, 1, func(cfg *member.Config) {
				if cfg.Join == join {
					cfg.FS = engine.OSFS()
					cfg.Dir = dir
				}
			})
			n := c.add(true)
			_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{n.url}, true)
			require.NoError(t, err)
			require.NoError(t, n.open())
			n.awaitReady()
			files, err := os.ReadDir(raft)
			require.NoError(t, err)
			require.NotEmpty(t, files)
			_, err = os.Readlink(dir + "/log")
			require.NoError(t, err)
		}))
	}
}
