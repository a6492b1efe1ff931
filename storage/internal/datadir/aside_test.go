package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A second store must not overwrite the first, even under the same name.
func TestSetAsideOverwritesNothing(t *testing.T) {
	d, _, err := openAndBind(engine.NewMem(), testDir, testIdentity)
	require.NoError(t, err)
	for _, folder := range []string{"damaged/1", "damaged/1-2"} {
		writeFile(t, d.fs, folder, d.StateDir(), "000001.sst")
		path, err := d.SetAside("1", &Verdict{Harm: Damaged})
		require.NoError(t, err)
		require.Equal(t, d.Path(folder), path)
		require.NoError(t, d.Bind(testIdentity, ""))
	}
	content, err := d.ReadFile("damaged/1/state/000001.sst")
	require.NoError(t, err)
	require.Equal(t, "damaged/1", string(content))
}

// A process must not write to a volume that is mounted over its directory.
func TestLateMountIsNotWritten(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	d, _, err := openAndBind(nil, dir, testIdentity)
	require.NoError(t, err)
	require.NoError(t, os.Rename(dir, dir+".hidden"))
	require.NoError(t, os.CopyFS(dir, os.DirFS(dir+".hidden")))
	require.ErrorIs(t, d.FS().RemoveAll(d.StateDir()), ErrReplaced)
	require.ErrorIs(t, d.WriteRecord(Record{}), ErrReplaced)
	require.NoError(t, d.Close())
	require.FileExists(t, d.Path(holderName))
}

// A purge must know of all old files, also of those that a conversion has left beside member/ or in etcd's log.
func TestCopiesAreFoundEverywhere(t *testing.T) {
	d := &Dir{fs: engine.NewMem(), dir: "data/member", walDir: "log"}
	var want []Copy
	for _, parent := range []string{"data", "data/member", "data/member/wal", "data/member/state", "log"} {
		want = append(want, Copy{Path: parent + "/stray/old"})
		require.NoError(t, d.fs.MkdirAll(parent+"/stray/old", 0o700))
	}
	got, err := d.Copies()
	require.NoError(t, err)
	require.ElementsMatch(t, want, got)
}
