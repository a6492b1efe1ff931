package engine

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// contentAfterCrash returns what a power loss leaves of the file "f".
func contentAfterCrash(t *testing.T, mem *MemFS) string {
	t.Helper()
	f, err := mem.CrashClone(CrashCloneCfg{}).Open("f")
	if errors.Is(err, os.ErrNotExist) {
		return "no file"
	}
	require.NoError(t, err)
	content, err := io.ReadAll(f)
	require.NoError(t, errors.Join(err, f.Close()))
	return string(content)
}

// Whichever operation fails, the file has its old content or its new one. After a success it has the new one.
func TestReplaceFile(t *testing.T) {
	for failing := 1; ; failing++ {
		mem := NewCrashableMem()
		require.NoError(t, ReplaceFile(mem, "f", "temp", []byte("old")))
		numOps := 0
		err := ReplaceFile(WrapFaulty(mem, errorfs.InjectorFunc(func(errorfs.Op) error {
			if numOps++; numOps == failing {
				return errorfs.ErrInjected
			}
			return nil
		})), "f", "temp", []byte("new"))
		names, listErr := mem.List("")
		require.NoError(t, listErr)
		require.Equal(t, []string{"f"}, names)
		if numOps >= failing {
			require.ErrorIs(t, err, errorfs.ErrInjected)
			require.Contains(t, []string{"old", "new"}, contentAfterCrash(t, mem))
			continue
		}
		require.NoError(t, err)
		require.Equal(t, "new", contentAfterCrash(t, mem))
		require.NoError(t, RemoveFile(mem, "f"))
		require.Equal(t, "no file", contentAfterCrash(t, mem))
		return
	}
}

func TestReplacePrivateFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	require.NoError(t, os.WriteFile(path, []byte("long and old"), 0o644))
	require.NoError(t, ReplacePrivateFile(path, []byte("new")))
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "new", string(content))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode().Perm())
}
