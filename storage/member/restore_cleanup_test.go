package member_test

import (
	"io/fs"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Another process fills the data directory after Restore has found it empty. Then the disk fails, so Restore cannot
// tell whether the directory is in use. It must leave the files alone.
func TestRestoreKeepsFilesAfterFailedStat(t *testing.T) {
	simulate(t, testRestoreKeepsFilesAfterFailedStat)
}

func testRestoreKeepsFilesAfterFailedStat(t *testing.T) {
	source := newCluster(t, 1, nil)
	mem := engine.NewMem()
	filled := false
	fsys := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpLock:
			require.NoError(t, mem.MkdirAll("data/state", 0o700))
			filled = true
			return &fs.PathError{Op: "open", Path: op.Path, Err: errorfs.ErrInjected}
		case op.Kind == errorfs.OpStat && filled:
			return errorfs.ErrInjected
		}
		return nil
	}))
	_, err := member.Restore(t.Context(), restoreConfig(t, save(t, source.nodes[0].Member), fsys, source.routes))
	require.ErrorIs(t, err, errorfs.ErrInjected)
	require.NotErrorIs(t, err, member.ErrLocked)
	_, err = mem.Stat("data/state")
	require.NoError(t, err)
}
