package member_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/olddata"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// firstRelease copies a member of the first release to "data", and returns its revision. The member has its raft logs in
// Pebble, and its last writes only there.
func firstRelease(t *testing.T, fs engine.FS) int64 {
	t.Helper()
	folder := olddata.Unpack(t, olddata.FirstRelease)
	_, err := vfs.Clone(engine.OSFS(), fs, filepath.Join(folder, "killed"), "data", vfs.CloneSync)
	require.NoError(t, err)
	require.NoError(t, engine.SyncDir(fs, ""))
	content, err := os.ReadFile(filepath.Join(folder, "view.json"))
	require.NoError(t, err)
	var view struct{ Store struct{ Revision int64 } }
	require.NoError(t, json.Unmarshal(content, &view))
	return view.Store.Revision
}

// asFirstRelease gives a member the flags with which the directory of firstRelease was created.
func asFirstRelease(cfg *member.Config) {
	cfg.Name = "default"
	cfg.InitialCluster = "default=" + cfg.PeerURLs[0]
	cfg.Routes, _ = route.Parse(route.DefaultResourceGroups, "/registry")
}

// failToOpen returns the error of a start on the directory of firstRelease.
func failToOpen(t *testing.T, fs engine.FS) error {
	t.Helper()
	cfg := member.Config{Dir: "data", FS: fs, PeerURLs: []string{"http://127.0.0.1:2380"}, Logger: slog.New(slog.DiscardHandler)}
	asFirstRelease(&cfg)
	_, err := member.Open(t.Context(), cfg)
	require.Error(t, err)
	return err
}

// logDirs returns the directories of raft logs that exist.
func logDirs(t *testing.T, fs engine.FS) string {
	t.Helper()
	names, err := fs.List("data")
	require.NoError(t, err)
	slices.Sort(names)
	return strings.Join(slices.DeleteFunc(names, func(name string) bool { return name != "log" && !strings.HasPrefix(name, "raft") }), " ")
}

// requireMovesLogs starts and stops the member of firstRelease.
func requireMovesLogs(t *testing.T, fs engine.FS, rev int64) {
	t.Helper()
	m := start(t, fs, nil, asFirstRelease)
	require.Equal(t, rev, m.Revision())
	require.Equal(t, "raft", logDirs(t, fs))
	require.NoError(t, m.Close())
}

// TestLogsMoveToFiles checks that an upgraded member moves its raft logs from the database to files. The test cuts the
// power at every step of the move.
func TestLogsMoveToFiles(t *testing.T) {
	fs := engine.NewCrashableMem()
	rev := firstRelease(t, fs)
	var mu sync.Mutex // guards crashed and moving: Pebble writes from several goroutines
	crashed := []*engine.MemFS{}
	moving := true
	m := start(t, engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		reads := op.Kind == errorfs.OpFileReadAt || op.Kind == errorfs.OpFileRead
		mu.Lock()
		defer mu.Unlock()
		if moving && !reads && (op.Path == "data" || strings.HasPrefix(op.Path, "data/raft") || strings.HasPrefix(op.Path, "data/log")) {
			crashed = append(crashed, fs.CrashClone(engine.CrashCloneCfg{}))
		}
		return nil
	})), nil, asFirstRelease)
	mu.Lock()
	moving = false
	mu.Unlock()
	require.Equal(t, rev, m.Revision())
	require.Equal(t, "raft", logDirs(t, fs))
	require.NoError(t, m.Close())
	found := map[string]int{}
	for _, fs := range crashed {
		found[logDirs(t, fs)]++
		requireMovesLogs(t, fs, rev)
	}
	for _, dirs := range []string{"log", "log raft.tmp", "log raft", "raft"} {
		require.Positive(t, found[dirs], dirs)
	}
}

// TestDiskFullWhileLogsMove fills the disk while a member moves its raft logs from a database to files. The member must
// stop with an error, and start again once there is room.
func TestDiskFullWhileLogsMove(t *testing.T) {
	fs := engine.NewCrashableMem()
	rev := firstRelease(t, fs)
	full := engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWriteAt && strings.HasPrefix(op.Path, "data/raft") {
			return syscall.ENOSPC
		}
		return nil
	}))
	require.ErrorIs(t, failToOpen(t, full), syscall.ENOSPC)
	requireMovesLogs(t, fs.CrashClone(engine.CrashCloneCfg{}), rev) // A crash releases the lock.
}

// A member that has no room for the copy of its raft logs does not start, and keeps its format.
func TestNoRoomForLogFiles(t *testing.T) {
	disk := &smallDisk{FS: engine.NewMem()}
	rev := firstRelease(t, disk)
	for _, left := range []uint64{10 << 20, 64 << 20} {
		disk.left.Store(left)
		require.ErrorContains(t, failToOpen(t, disk), "free some space")
		require.Equal(t, "log", logDirs(t, disk))
	}
	dir, err := member.OpenDataDir(member.DataDirConfig{Dir: "data", FS: disk, Formats: group.FirstFormats})
	require.NoError(t, err)
	require.NoError(t, dir.Close())
	disk.left.Store(1 << 30)
	requireMovesLogs(t, disk, rev)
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
