package engine

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// CreateUnnamed creates a file without a name in dir. Only its owner can read it, and it vanishes with the process.
func CreateUnnamed(dir string) (*os.File, error) {
	file, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(handleOf(file)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// LinkUnnamed names a file of [CreateUnnamed]. It never replaces a file.
func LinkUnnamed(file *os.File, path string) error {
	if err := unix.Linkat(unix.AT_FDCWD, handleOf(file), unix.AT_FDCWD, path, unix.AT_SYMLINK_FOLLOW); err != nil {
		return &fs.PathError{Op: "create", Path: path, Err: err}
	}
	return nil
}
