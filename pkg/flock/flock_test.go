package flock

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func mustOpen(t *testing.T, path string, flags int, mode Mode) *Lock {
	t.Helper()
	l, err := Open(path, flags, mode)
	require.NoError(t, err)
	require.NoError(t, l.Err())
	return l
}

func TestModes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	_, err := Open(path, os.O_RDONLY, Shared)
	require.ErrorIs(t, err, os.ErrNotExist)

	first := mustOpen(t, path, os.O_RDONLY|os.O_CREATE, Shared)
	second := mustOpen(t, path, os.O_RDONLY, Shared)
	require.NoError(t, first.Close())
	_, err = Open(path, os.O_RDWR, Exclusive)
	require.ErrorIs(t, err, ErrLocked)

	go func() { assert.NoError(t, second.Close()) }()
	exclusive := mustOpen(t, path, os.O_RDWR, AwaitExclusive)
	_, err = Open(path, os.O_RDONLY, Shared)
	require.ErrorIs(t, err, ErrLocked)
	require.NoError(t, exclusive.Close())
}

// Between its fork and its exec, a child process has a copy of each descriptor.
func TestCloseReleasesCopies(t *testing.T) {
	dir := t.TempDir()
	l := mustOpen(t, dir, os.O_RDONLY, Exclusive)
	inherited, err := syscall.Dup(int(l.Fd()))
	require.NoError(t, err)
	require.NoError(t, l.Close())
	require.NoError(t, mustOpen(t, dir, os.O_RDONLY, Exclusive).Close())
	require.NoError(t, syscall.Close(inherited))
}
