package engine_test

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// readOnlyMount fails to lock a file, like a file system that is mounted read-only.
type readOnlyMount struct{ engine.FS }

func (readOnlyMount) Lock(name string) (io.Closer, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: unix.EROFS}
}

// A reader on a read-only mount and a member on a writable mount of the same directory must exclude each other.
func TestLockOnReadOnlyMount(t *testing.T) {
	path := filepath.Join(t.TempDir(), "LOCK")
	file, err := os.Create(path)
	require.NoError(t, err)
	defer func() { require.NoError(t, file.Close()) }()
	// An OFD lock conflicts with the ordinary locks of this process, so it can stand in for the member's process.
	setMemberLock := func(kind int16) error {
		return unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind})
	}
	reader := engine.ReadOnlyFS(readOnlyMount{engine.OSFS()})

	require.NoError(t, setMemberLock(unix.F_WRLCK))
	_, err = reader.Lock(path)
	require.ErrorIs(t, err, unix.EAGAIN, "the reader must notice the running member")

	require.NoError(t, setMemberLock(unix.F_UNLCK))
	lock, err := reader.Lock(path)
	require.NoError(t, err)
	require.ErrorIs(t, setMemberLock(unix.F_WRLCK), unix.EAGAIN, "the member must not start during the read")

	require.NoError(t, lock.Close())
	require.NoError(t, setMemberLock(unix.F_WRLCK))
}

// A read-only mount without support for locks can still be read.
func TestReadOnlyMountWithoutLocks(t *testing.T) {
	mem := engine.NewMem()
	file, err := mem.Create("LOCK", "")
	require.NoError(t, err)
	require.NoError(t, file.Close())
	lock, err := engine.ReadOnlyFS(readOnlyMount{mem}).Lock("LOCK")
	require.NoError(t, err)
	require.NoError(t, lock.Close())
}
