package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// markerPrefix is the name prefix of Pebble's markers. These are empty files whose names record the current
// manifest and format version.
const markerPrefix = "marker."

// markers is a file system that syncs the directory before a marker is created, and before one is removed. Pebble
// 2.1.7 creates the new marker, removes the old one, and syncs the directory only then (its issue 5825). A file
// system may reorder those operations. After a loss of power a marker could then name a missing manifest, so that the
// database does not open. With no marker at all, Pebble would create an empty database. markers is used as a pointer,
// because Pebble compares FS values with ==.
type markers struct{ vfs.FS }

// settle syncs the parent directory if name is a marker.
func (fs *markers) settle(name string) error {
	if !strings.HasPrefix(fs.PathBase(name), markerPrefix) {
		return nil
	}
	return SyncDir(fs.FS, fs.PathDir(name))
}

// Create implements FS.
func (fs *markers) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.settle(name); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, category)
}

// Remove implements FS.
func (fs *markers) Remove(name string) error {
	if err := fs.settle(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}
