package backup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

const scratchPrefix = "pebbledash-scratch-"

// dirFlags open a directory, but no link to one.
const dirFlags = os.O_RDONLY | syscall.O_DIRECTORY | syscall.O_NOFOLLOW

// WithScratch calls fn with a private temporary directory in parent, or in $TMPDIR if parent is empty. Its files are
// encrypted with keys that only this process has. It first removes the directories that killed processes have left there.
func WithScratch(parent string, fn func(Scratch) error) error {
	parent = cmp.Or(parent, os.TempDir())
	removeAbandoned(parent)
	dir, err := os.MkdirTemp(parent, scratchPrefix)
	if err != nil {
		return fmt.Errorf("--scratch-dir: %w", err)
	}
	// If the file system has no locks, removeAbandoned gets none either, and leaves the directory alone.
	if lock, err := flock.Open(dir, dirFlags, flock.AwaitExclusive); err == nil {
		defer func() { _ = lock.Close() }()
	}
	err = fn(Scratch{FS: engine.NewEphemeralFS(engine.OSFS()), Dir: filepath.Join(dir, "state"), Progress: func(int64) {}})
	return errors.Join(err, os.RemoveAll(dir))
}

// removeAbandoned removes the scratch directories that no process has locked. It ignores errors, because the
// directories may belong to other users.
func removeAbandoned(parent string) {
	entries, _ := os.ReadDir(parent)
	for _, e := range entries {
		if suffix, ok := strings.CutPrefix(e.Name(), scratchPrefix); !ok || !e.IsDir() || strings.Trim(suffix, "0123456789") != "" {
			continue
		}
		dir := filepath.Join(parent, e.Name())
		if lock, err := flock.Open(dir, dirFlags, flock.Exclusive); err == nil {
			// Spare a directory without a restore. Its owner may be about to lock it.
			if _, err := os.Stat(filepath.Join(dir, "state")); err == nil && lock.Err() == nil {
				_ = os.RemoveAll(dir)
			}
			_ = lock.Close()
		}
	}
}
