package migrate

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// The snapshots of a killed process hold Secrets, so the next process must remove those that it cannot use. It must
// not remove the files of a running process.
func TestLeftoverSnapshotsAreRemoved(t *testing.T) {
	m := migration{cfg: Config{WorkDir: t.TempDir()}, source: &migrationpb.Source{ClusterId: 1}}
	unlock, err := m.lockWorkDir()
	require.NoError(t, err)
	saved := m.snapshotPath()
	leftovers := []string{saved + ".part", saved + ".users", saved + ".users.part"}
	for _, path := range append(leftovers, saved) {
		require.NoError(t, os.WriteFile(path, nil, 0o600))
	}

	_, err = m.lockWorkDir()
	require.ErrorContains(t, err, "another migration")
	for _, path := range leftovers {
		require.FileExists(t, path)
	}

	unlock()
	unlock, err = m.lockWorkDir()
	require.NoError(t, err)
	defer unlock()
	for _, path := range leftovers {
		require.NoFileExists(t, path)
	}
	require.FileExists(t, saved, "the migration continues with this snapshot")
}
