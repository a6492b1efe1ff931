package member

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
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
	dir := t.TempDir()
	d, err := OpenDataDir(DataDirConfig{Dir: dir})
	require.NoError(t, err)
	voters := []InitialMember{{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}}
	require.NoError(t, d.Bind(Identity{Name: "a", ClusterID: 1, MemberID: 1, Routes: route.CoreOnly().String(), Voters: voters}, ""))
	require.NoError(t, d.rememberPeers(nil))
	require.ErrorIs(t, Nest(engine.OSFS(), dir), ErrLocked)
	require.NoError(t, d.Close())
	requireFilesIn := func(dataDir, sub string) {
		t.Helper()
		require.Equal(t, filepath.Join(dataDir, sub), FilesDir(dataDir))
		names, err := fs.Glob(os.DirFS(FilesDir(dataDir)), "*")
		require.NoError(t, err)
		require.Subset(t, names, []string{versionName, peersName, stateName, logFilesName})
	}

	// member/ is on another file system.
	require.NoError(t, Nest(renameHookFS{engine.OSFS(), func(string) error { return syscall.EXDEV }}, dir))
	requireFilesIn(dir, "")

	// A mount point makes the move turn back. A copy before each rename stands for a kill.
	var killed []string
	require.NoError(t, Nest(renameHookFS{engine.OSFS(), func(from string) error {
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
		require.NoError(t, Nest(engine.OSFS(), dir))
		requireFilesIn(dir, FolderName)
		require.NoError(t, CheckOneStore(dir))
		require.FileExists(t, filepath.Join(dir, checkpointsName, newerNotice))

		// Deleting member/ still empties the directory.
		require.NoError(t, os.RemoveAll(filepath.Join(dir, FolderName)))
		isOld, err := HoldsMember(dir)
		require.NoError(t, err)
		require.False(t, isOld)
	}
}
