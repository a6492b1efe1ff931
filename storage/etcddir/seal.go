package etcddir

import (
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
	return engine.ReplacePrivateFile(SealPath(walDir), appendFrame(nil, []byte("\x07Pebbledash is converting this member.\n")))
}
