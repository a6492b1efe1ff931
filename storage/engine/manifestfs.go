package engine

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// manifestPrefix is the prefix of manifests' names.
	manifestPrefix = "MANIFEST-"
	// manifestBytes is the size above which Pebble may start a new manifest. It is not a hard limit: Pebble also waits
	// until the manifest has recorded as many changes as the database has files.
	//
	// The value is low because Open reads the whole manifest, and each checkpoint copies it. With Pebble's default of
	// 128 MiB, Open can take 1.2 GB of memory and 20 s.
	manifestBytes = 1 << 20
	// longManifest is the size at or above which Open shortens a manifest (see shortManifest). Earlier releases
	// may have left such long manifests, because they used Pebble's default size limit.
	longManifest = 4 * manifestBytes
)

// shortManifestFS is a file system that shortens a long manifest in memory while Pebble opens a database. The file on
// disk does not change. Pebble starts a new manifest as soon as the database is open.
//
// shortManifestFS is used as a pointer, because Pebble compares FS values with ==.
type shortManifestFS struct {
	vfs.FS
	// minBytes is the size below which a manifest is not shortened.
	minBytes int64
	// opened is set once Pebble has opened the database. Until then, [shortManifestFS.Open] shortens long manifests to
	// speed up the start. Afterwards the manifest is read only for checkpoints, which need its real length.
	opened atomic.Bool
}

// Open implements FS.
func (fs *shortManifestFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || fs.opened.Load() || !strings.HasPrefix(fs.PathBase(name), manifestPrefix) {
		return f, err
	}
	info, err := f.Stat()
	if err != nil || info.Size() < fs.minBytes {
		return f, nil
	}
	short, err := shortManifest(f)
	if cerr := f.Close(); cerr != nil {
		return nil, cerr
	}
	if err != nil { // Let Pebble read the full manifest. If it is damaged, Pebble's error is more precise.
		return fs.FS.Open(name, opts...)
	}
	return vfs.NewMemFile(short), nil
}
