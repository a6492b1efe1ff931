package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// markerPrefix is the name prefix of Pebble's markers. These are empty files whose names record the current
// manifest and format version.
const markerPrefix = "marker."

// markerFS is a file system that syncs the directory before it creates or removes a marker file. It works around issue
// 5825 in Pebble 2.1.7 (pebblefaults.TestMarkerMovesWithoutSyncs).
//
// To switch manifests, Pebble creates a new manifest, creates a new marker, and removes the old marker. Without syncs
// in between, these steps can reach the disk in any order. After a power loss, the marker could name a missing
// manifest. Or both markers could be gone, and Pebble would create an empty database.
//
// Pass markerFS as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type markerFS struct{ vfs.FS }

// maybeSyncDir syncs the parent directory if name is one of Pebble's marker files (see [markerPrefix]).
func (fs *markerFS) maybeSyncDir(name string) error {
	if !strings.HasPrefix(fs.PathBase(name), markerPrefix) {
		return nil
	}
	return SyncDir(fs.FS, fs.PathDir(name))
}

// Create implements FS.
func (fs *markerFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.maybeSyncDir(name); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, category)
}

// Remove implements FS.
func (fs *markerFS) Remove(name string) error {
	if err := fs.maybeSyncDir(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}
