package etcddir

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// sealName is the name of a file that etcd takes for the end of its log, and cannot decode or repair.
const sealName = "ffffffffffffffff-ffffffffffffffff.wal"

// SealPath returns the path of the file that Seal writes. Deleting the file lets etcd start again.
func SealPath(walDir string) string { return filepath.Join(walDir, sealName) }

// Seal makes etcd fail at its start, atomically and durably. It changes none of etcd's files.
func Seal(walDir string) error {
	// No protobuf message begins with the byte 7.
	return WriteFile(SealPath(walDir), appendFrame(nil, []byte("\x07Pebbledash is converting this member.\n")))
}

// WriteFile writes a private file atomically and durably.
func WriteFile(path string, content []byte) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return engine.SyncDir(engine.OSFS(), filepath.Dir(path))
}
