package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/pkg/openfiles"
)

// ReadConfig configures a read-only database.
type ReadConfig struct {
	// Dir is the database's directory. It must exist.
	Dir string
	// FS defaults to the operating system's file system. It is not written to.
	FS FS
	// HasWAL is set if the database has a write-ahead log. A damaged manifest is then an error, as it is for [Open].
	HasWAL bool
	// CacheBytes bounds the block cache.
	CacheBytes int64
	// Fatal must be set. It is called for damage, and on an unrecoverable error, after which the calling goroutine
	// exits.
	Fatal func(err error)

	longManifestBytes int64 // if not 0, overrides the constant longManifestBytes; only tests set it
}

// OpenReadOnly opens a database without changing its files. It replays the write-ahead log into memory. The database
// must not be open in another process.
func OpenReadOnly(cfg ReadConfig) (*DB, error) {
	if cfg.Fatal == nil {
		return nil, errors.New("engine: ReadConfig.Fatal must be set")
	}
	if cfg.FS == nil {
		cfg.FS = vfs.Default
	}
	if err := checkSizes(cfg.FS, cfg.Dir, blobSuffix); err != nil {
		return nil, err
	}
	return openReadOnly(cfg)
}

func openReadOnly(cfg ReadConfig) (*DB, error) {
	checked := &checkedFS{FS: newPooledFS(ReadOnlyFS(cfg.FS), openfiles.Shares().Database), onDamage: cfg.Fatal}
	opts := &pebble.Options{
		FS:                 &shortManifestFS{FS: checked, minBytes: cmp.Or(cfg.longManifestBytes, longManifestBytes), hasWAL: cfg.HasWAL},
		ReadOnly:           true,
		FormatMajorVersion: formatVersion,
		CacheSize:          cfg.CacheBytes,
		MaxOpenFiles:       maxCachedReaders,
		Logger:             logger{slog.New(slog.DiscardHandler), cfg.Fatal},
		EventListener: &pebble.EventListener{
			DataCorruption: func(info pebble.DataCorruptionInfo) { cfg.Fatal(corruptionError(info)) },
		},
	}
	setTableOptions(opts)
	db, err := pebble.Open(cfg.Dir, opts)
	if err != nil {
		return nil, fmt.Errorf("engine: cannot open the database in %s: %w", cfg.Dir, err)
	}
	return newDB(db, cfg.FS, cfg.Dir), nil
}

// CheckLevels reads the whole database, including shadowed rows. It returns an error if a block's checksum is wrong or
// the SSTables are in the wrong order.
func CheckLevels(db *DB) error {
	if err := db.pebble.CheckLevels(nil); err != nil {
		return fmt.Errorf("engine: the database integrity check failed: %w", err)
	}
	return nil
}

// ReadOnlyFS wraps fs so that modifications fail with [io/fs.ErrPermission].
func ReadOnlyFS(fs FS) FS { return readOnlyFS{fs} }

type readOnlyFS struct{ vfs.FS }

func readOnlyError(op, name string) error {
	return &fs.PathError{Op: op, Path: name, Err: fs.ErrPermission}
}

func (r readOnlyFS) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, readOnlyError("create", name)
}

func (r readOnlyFS) Link(_, newname string) error { return readOnlyError("link", newname) }

func (r readOnlyFS) OpenReadWrite(name string, _ vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	return nil, readOnlyError("open", name)
}

func (r readOnlyFS) Remove(name string) error    { return readOnlyError("remove", name) }
func (r readOnlyFS) RemoveAll(name string) error { return readOnlyError("remove", name) }

func (r readOnlyFS) Rename(oldname, _ string) error { return readOnlyError("rename", oldname) }

func (r readOnlyFS) ReuseForWrite(oldname, _ string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, readOnlyError("rename", oldname)
}

func (r readOnlyFS) MkdirAll(dir string, perm fs.FileMode) error {
	if _, err := r.Stat(dir); err == nil {
		return nil
	}
	return readOnlyError("mkdir", dir)
}

// Lock implements FS. It succeeds without locking if the lock file is missing.
func (r readOnlyFS) Lock(name string) (io.Closer, error) {
	if _, err := r.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return io.NopCloser(nil), nil
	}
	lock, err := r.FS.Lock(name)
	if errors.Is(err, syscall.EROFS) {
		return r.lockShared(name)
	}
	return lock, err
}

// lockShared takes a read lock on a file, which works on a read-only mount too. It fails if a member has locked the
// same file through a writable mount. If the file system does not support locks, lockShared succeeds without locking.
func (r readOnlyFS) lockShared(name string) (io.Closer, error) {
	file, err := r.Open(name)
	if err != nil {
		return nil, err
	}
	err = syscall.FcntlFlock(file.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_RDLCK})
	if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) {
		_ = file.Close() // Nothing was written.
		return nil, err
	}
	return file, nil
}

func (r readOnlyFS) Unwrap() vfs.FS { return r.FS }
