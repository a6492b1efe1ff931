package cli

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/backupcmd"
)

// The target of a link is never missing. A restore that was killed then would leave a broken link.
func TestRestoreNeverRemovesLinkTarget(t *testing.T) {
	link := t.TempDir() + "/data"
	disk := t.TempDir()
	require.NoError(t, os.Mkdir(disk+"/data", 0o700))
	require.NoError(t, os.Symlink(disk+"/data", link))
	removals, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	require.NoError(t, err)
	defer func() { require.NoError(t, unix.Close(removals)) }()
	_, err = unix.InotifyAddWatch(removals, disk, unix.IN_DELETE)
	require.NoError(t, err)
	code, _, stderr := runMain(t, nil, "snapshot", "restore", snapshotOf36(t), "--data-dir="+link, "--skip-existing")
	require.Zero(t, code, stderr)
	_, err = unix.Read(removals, make([]byte, 4096))
	require.ErrorIs(t, err, unix.EAGAIN)
}

// A link in place of the staging directory is refused, and its target is not emptied.
func TestRestoreRefusesStagingLink(t *testing.T) {
	dir := t.TempDir() + "/data"
	other := t.TempDir()
	require.NoError(t, os.WriteFile(other+"/notes", nil, 0o600))
	require.NoError(t, os.Symlink(other, dir+backupcmd.RestoringSuffix))
	code, _, stderr := runMain(t, nil, "snapshot", "restore", snapshotOf36(t), "--data-dir="+dir, "--skip-existing")
	require.FileExists(t, other+"/notes")
	require.Equal(t, exitFailed, code, stderr)
}
