package member_test

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A member moves a damaged history to history.damaged, together with the audit log. Turning off either feature must
// delete that feature's files from this directory.
func TestDamagedHistoryIsDeleted(t *testing.T) {
	const (
		aside = "data/history.damaged"
		audit = "data/history.damaged/audit"
	)
	disk := engine.NewMem()
	require.NoError(t, start(t, disk, nil, withHistory).Close())
	require.NoError(t, disk.MkdirAll(audit, 0o700))
	stat := func(path string) error {
		_, err := disk.Stat(path)
		return err
	}

	m := start(t, disk, nil, withHistory)
	require.NoError(t, stat(audit))
	require.NoError(t, m.RemoveAuditLog())
	require.ErrorIs(t, stat(audit), fs.ErrNotExist)
	require.NoError(t, stat(aside))
	require.NoError(t, m.Close())

	m = start(t, disk, nil)
	require.ErrorIs(t, stat(aside), fs.ErrNotExist)
	require.NoError(t, m.RemoveAuditLog())
}
