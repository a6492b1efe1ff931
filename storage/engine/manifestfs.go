package engine

import (
	"errors"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// manifestPrefix is the prefix of manifests' names.
	manifestPrefix = "MANIFEST-"
	// manifestBytes is a soft limit on the size of a manifest. The limit is low because the whole manifest is read by
	// Open and copied by each checkpoint. With Pebble's default of 128 MiB, Open can take 1.2 GB of memory and 20 s.
	manifestBytes = 1 << 20
	// longManifestBytes is the size at which a manifest counts as oversized. To save memory, Open strips the obsolete
	// entries from such a manifest before Pebble reads it.
	longManifestBytes = 4 * manifestBytes
)

// shortManifestFS is a file system that reduces the memory needed to open a database. When Pebble reads a large
// MANIFEST file, it gets an in-memory copy without the obsolete entries. The file on disk does not change.
//
// Pass this file system to Pebble as a pointer, so that Pebble can safely compare it with ==.
type shortManifestFS struct {
	vfs.FS
	// minBytes is the size below which a manifest is not shortened.
	minBytes int64
	// hasWAL is set if the database has a write-ahead log. It makes the Open method check the manifest for damage.
	//
	// Pebble drops the tables that a manifest lists after a damaged record. Replaying the log would then leave a gap in
	// the data. A database that has no log only rolls back to an earlier state, and the caller must detect the
	// rollback.
	hasWAL bool
	// opened is set once the database is open. Manifests are then no longer shortened, because Pebble's checkpoints
	// must copy the original file.
	opened atomic.Bool
}

// Open implements FS.
func (fs *shortManifestFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || fs.opened.Load() || !strings.HasPrefix(fs.PathBase(name), manifestPrefix) {
		return f, err
	}
	info, err := f.Stat()
	if err == nil && fs.hasWAL {
		if err := checkManifest(f, name, info.Size()); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	if err != nil || info.Size() < fs.minBytes {
		return f, nil
	}
	shortened, err := shortManifest(f)
	if cerr := f.Close(); cerr != nil {
		return nil, cerr
	}
	if err != nil { // Shortening failed, so give Pebble the original manifest. Pebble will report any damage.
		return fs.FS.Open(name, opts...)
	}
	return vfs.NewMemFile(shortened), nil
}
