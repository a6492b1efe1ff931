package engine

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// manifestPrefix is the prefix of manifests' names.
	manifestPrefix = "MANIFEST-"
	// manifestBytes is the size at which Pebble starts a new manifest. Pebble postpones this while the database has
	// more files than the manifest has changes. The size matters because Open reads the whole manifest, and each
	// checkpoint copies it. With Pebble's default of 128 MiB, Open can take 1.2 GB of memory and 20 s.
	manifestBytes = 1 << 20
	// longManifest is the size from which Open shortens a manifest, by omitting the files that have been deleted.
	// Earlier releases used Pebble's default size, and may have left such a manifest.
	longManifest = 4 * manifestBytes
)

// shortManifests is a file system that gives Pebble a shortened version of a long manifest while Pebble opens a
// database. The file on disk does not change; Pebble starts a new manifest as soon as the database is open. If the
// manifest cannot be parsed, Pebble reads the original.
//
// shortManifests is used as a pointer, because Pebble compares FS values with ==.
type shortManifests struct {
	vfs.FS
	// from is the minimum size of a manifest that is shortened.
	from int64
	// opened is set once the database is open. After that only checkpoints read the manifest, and they need its real
	// length.
	opened atomic.Bool
}

// Open implements FS.
func (fs *shortManifests) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || fs.opened.Load() || !strings.HasPrefix(fs.PathBase(name), manifestPrefix) {
		return f, err
	}
	info, err := f.Stat()
	if err != nil || info.Size() < fs.from {
		return f, nil
	}
	short, err := shortManifest(f)
	if cerr := f.Close(); cerr != nil {
		return nil, cerr
	}
	if err != nil { // Let Pebble read the original. If it is damaged, Pebble's error is more precise.
		return fs.FS.Open(name, opts...)
	}
	return vfs.NewMemFile(short), nil
}
