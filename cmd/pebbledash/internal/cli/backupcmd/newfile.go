package backupcmd

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// writeNewFile durably creates a file that only its owner can read. After a failure there is no file.
//
// The file gets its name only when it is complete, so a killed process leaves nothing either. That needs a file system
// that supports files without a name.
func writeNewFile(path string, write func(io.Writer) error) error {
	if _, err := os.Lstat(path); err == nil {
		return &fs.PathError{Op: "create", Path: path, Err: fs.ErrExist}
	}
	file, err := engine.CreateUnnamed(filepath.Dir(path))
	isNamed := err != nil
	if isNamed {
		if file, err = os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return err
		}
	}
	if err = write(file); err == nil {
		err = file.Sync()
	}
	if err == nil && !isNamed {
		err = engine.LinkUnnamed(file, path)
		isNamed = err == nil
	}
	if err = errors.Join(err, file.Close()); err == nil {
		err = engine.SyncDir(engine.OSFS(), filepath.Dir(path))
	}
	if err != nil && isNamed {
		return errors.Join(err, os.Remove(path))
	}
	return err
}
