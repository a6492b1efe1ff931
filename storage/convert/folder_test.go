package convert

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFailedDecisionInstallsNothing(t *testing.T) {
	f := Folder{DataDir: t.TempDir()}
	require.ErrorIs(t, f.commit(convertingName, convertedName, func() error {
		t.Error("the files were exchanged")
		return nil
	}), os.ErrNotExist)
}

// Without the flag, etcd's log would be installed where etcd does not look.
func TestInterruptedRevertNeedsWALDir(t *testing.T) {
	f := Folder{DataDir: t.TempDir()}
	require.NoError(t, makeDir(f.path(revertedName)))
	require.NoError(t, writeJSON(f.path(revertedName, planName), attempt{ID: 1, HasWALDir: true}))
	require.ErrorContains(t, f.Recover(), "give the member's --wal-dir")
	require.FileExists(t, f.path(revertedName, planName))
}
