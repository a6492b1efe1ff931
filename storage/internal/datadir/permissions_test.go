package datadir_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
)

// The directory log/ is the member's only if it holds the old raft log database.
func TestMakePrivateSparesOperatorsLogs(t *testing.T) {
	for name, want := range map[string]os.FileMode{"20250101.log": 0o644, "MANIFEST-000001": 0o600} {
		dir := t.TempDir()
		logs := t.TempDir()
		require.NoError(t, os.Symlink(logs, filepath.Join(dir, "log")))
		file := filepath.Join(logs, name)
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		require.NoError(t, os.Chmod(file, 0o644))
		require.NoError(t, datadir.MakePrivate(dir))
		info, err := os.Stat(file)
		require.NoError(t, err)
		require.Equal(t, want, info.Mode(), name)
	}
}
