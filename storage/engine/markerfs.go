package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// markerPrefix is the name prefix of Pebble's markers. These are empty files whose names record the current
// manifest and format version.
const markerPrefix = "marker."

// markerFS is a file system that syncs the directory before it creates or removes a marker.
//
// When Pebble 2.1.7 switches manifests, it syncs the directory only at the end (Pebble's issue 5825). A power loss
// could leave a marker that names a missing manifest. It could also leave no marker, and Pebble would then create an
// empty database.
//
// markerFS is used as a pointer, because Pebble compares FS values with ==.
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
