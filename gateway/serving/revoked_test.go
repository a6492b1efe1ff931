//go:build unix

package serving

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// No load may overtake one that is reading the file, or the slower one would bring back an older list.
func TestRevokedLoadsInOrder(t *testing.T) {
	f := &crlFile{file: filepath.Join(t.TempDir(), "crl")}
	require.NoError(t, syscall.Mkfifo(f.file, 0o600))
	done := make(chan error, 1)
	go func() { done <- f.load() }()
	w, err := os.OpenFile(f.file, os.O_WRONLY, 0) // This waits until load has opened the pipe.
	require.NoError(t, err)
	overtakes := f.mu.TryLock()
	if overtakes {
		f.mu.Unlock()
	}
	require.NoError(t, w.Close())
	require.Error(t, <-done, "the file was empty")
	require.False(t, overtakes)
}
