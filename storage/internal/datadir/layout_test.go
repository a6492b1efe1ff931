package datadir

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/route"
)

// renameHookFS calls onRename before each rename.
type renameHookFS struct {
	engine.FS
	onRename func(from string) error
}

func (f renameHookFS) Rename(from, to string) error {
	if err := f.onRename(from); err != nil {
		return err
	}
	return f.FS.Rename(from, to)
}

func TestNest(t *testing.T) {
	nest := func(fsys engine.FS, dir string) error { return Nest(Config{DataDir: dir, FS: fsys}) }
	dir := t.TempDir()
	d, err := Open(Config{Dir: dir})
	require.NoError(t, err)
	voters := []identity.InitialMember{{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}}
	require.NoError(t, d.Bind(identity.Identity{Name: "a", ClusterID: 1, MemberID: 1, Routes: route.CoreOnly().String(), Voters: voters}, ""))
	require.NoError(t, d.RememberPeers(nil))
	require.ErrorIs(t, nest(engine.OSFS(), dir), ErrLocked)
	require.NoError(t, d.Close())
	requireFilesIn := func(dataDir, sub string) {
		t.Helper()
		require.Equal(t, filepath.Join(dataDir, sub), FilesDir(engine.OSFS(), dataDir))
		names, err := fs.Glob(os.DirFS(FilesDir(engine.OSFS(), dataDir)), "*")
		require.NoError(t, err)
		require.Subset(t, names, []string{versionName, peersName, StateName, LogFilesName})
	}

	// member/ is on another file system.
	require.NoError(t, nest(renameHookFS{engine.OSFS(), func(string) error { return syscall.EXDEV }}, dir))
	requireFilesIn(dir, "")

	// A mount point makes the move turn back. A copy before each rename stands for a kill.
	var killed []string
	require.NoError(t, nest(renameHookFS{engine.OSFS(), func(from string) error {
		killed = append(killed, t.TempDir())
		require.NoError(t, os.CopyFS(killed[len(killed)-1], os.DirFS(dir)))
		if from == d.StateDir() {
			return syscall.EBUSY
		}
		return nil
	}}, dir))
	requireFilesIn(dir, "")
	require.NotEmpty(t, killed)
	for _, dir := range append(killed, dir) {
		require.NoError(t, nest(engine.OSFS(), dir))
		requireFilesIn(dir, FolderName)
		require.NoError(t, CheckOneStore(engine.OSFS(), dir))

		// Deleting member/ empties the directory, even with the link that v0.4.0 has left.
		require.NoError(t, os.Symlink(filepath.Join(FolderName, signpostName), filepath.Join(dir, CheckpointsName)))
		require.NoError(t, os.RemoveAll(filepath.Join(dir, FolderName)))
		facts := Survey(Config{DataDir: dir})
		require.NoError(t, facts.Obstacle)
		require.False(t, facts.IsUsed())
	}
}
