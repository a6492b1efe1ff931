package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// markerPrefix is the name prefix of Pebble's markers. These are empty files whose names record the current
// manifest and format version.
const markerPrefix = "marker."

// markerFS is a file system that syncs the directory before it creates or removes a Pebble marker file.
//
// A marker names the current manifest. To switch manifests, Pebble 2.1.7 creates the manifest, creates its marker, and
// removes the old marker. It syncs the directory only at the end, so the disk may reorder these steps (Pebble's issue
// 5825). A power loss could then leave:
//
//   - a marker that names a missing manifest, so that the database does not open;
//   - no marker at all, so that Pebble creates an empty database.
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
