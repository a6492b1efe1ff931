package engine

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// blobSuffix is the extension of Pebble's blob files, which hold separated values.
const blobSuffix = ".blob"

// failStop is a file system that hides three kinds of failure from Pebble, which mishandles them:
//
//   - A write, sync or close of a blob file fails. Pebble 2.1.7 dereferences nil (in sstable/blob.FileWriter.Close).
//   - A sync of a directory fails. Pebble panics.
//   - A write to any file fails during Open. Pebble tears down state that its flushes and compactions still use.
//
// failStop reports such a failure to Config.Fatal. It then blocks the failing goroutine forever, so that the write is
// never taken as durable.
//
// failStop is used as a pointer, because Pebble compares FS values with ==.
type failStop struct {
	vfs.FS
	// fatal receives the failures that occur after Open has returned.
	fatal func(error)
	// openErr receives the first failure that occurs during Open.
	openErr chan error
	// opening is set while Open runs.
	opening atomic.Bool
	// mu keeps Open from finishing while a failure is reported. No other lock is taken under it.
	mu sync.Mutex
	// failed is set once a failure has been reported.
	failed atomic.Bool
	// aborted is set after an error that Pebble treats as fatal. From then on, no files are deleted (see abort).
	aborted atomic.Bool
}

func newFailStop(fatal func(error)) *failStop {
	fs := &failStop{fatal: fatal, openErr: make(chan error, 1)}
	fs.opening.Store(true)
	return fs
}

// fail reports err. If Open is still running, Open fails with err. Otherwise err is passed to Config.Fatal.
func (fs *failStop) fail(err error) {
	fs.failed.Store(true)
	if !fs.failOpen(err) {
		fs.fatal(err)
	}
}

// abort is like fail, but also stops the deletion of files. Use it only for errors that Pebble treats as fatal. After
// other errors, Pebble should still delete partial tables to free disk space.
func (fs *failStop) abort(err error) {
	// A running LSM compaction could still delete its inputs, which a restart from an older manifest needs.
	fs.aborted.Store(true)
	fs.fail(err)
}

// failOpen makes the running call of Open fail with err. It returns false if the database is already open.
func (fs *failStop) failOpen(err error) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if !fs.opening.Load() {
		return false
	}
	select {
	case fs.openErr <- err:
	default: // Only the first failure is kept.
	}
	return true
}

// finishOpen marks the database as open. It returns the first failure during Open, if there was one.
func (fs *failStop) finishOpen() error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.opening.Store(false)
	select {
	case err := <-fs.openErr:
		return err
	default:
		return nil
	}
}

// check returns err unless it is fatal, in which case check reports it and blocks forever. During Open, all errors are
// fatal.
func (fs *failStop) check(err error, alwaysFatal bool) error {
	if err != nil && (alwaysFatal || fs.opening.Load()) {
		fs.fail(fmt.Errorf("engine: the disk has failed: %w", err))
		select {}
	}
	return err
}

// Create implements FS.
func (fs *failStop) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if fs.failed.Load() {
		// Block forever. An error would make Pebble retry the flush in a tight loop.
		select {}
	}
	f, err := fs.FS.Create(name, category)
	if err := fs.check(err, false); err != nil {
		return nil, err
	}
	if values := strings.HasSuffix(name, blobSuffix); values || fs.opening.Load() {
		return &failStopFile{f, fs, values}, nil
	}
	return f, nil
}

// Remove implements FS. It does nothing after abort.
func (fs *failStop) Remove(name string) error {
	if fs.aborted.Load() {
		return nil
	}
	return fs.FS.Remove(name)
}

// Rename implements FS.
func (fs *failStop) Rename(oldname, newname string) error {
	return fs.check(fs.FS.Rename(oldname, newname), false)
}

// OpenDir implements FS.
func (fs *failStop) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &failStopFile{f, fs, true}, nil
}

type failStopFile struct {
	vfs.File
	fs *failStop
	// alwaysFatal is set if an I/O error is fatal even after Open.
	alwaysFatal bool
}

// Write implements File.
func (f *failStopFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	return n, f.fs.check(err, f.alwaysFatal)
}

// Sync implements File.
func (f *failStopFile) Sync() error { return f.fs.check(f.File.Sync(), f.alwaysFatal) }

// SyncData implements File.
func (f *failStopFile) SyncData() error { return f.fs.check(f.File.SyncData(), f.alwaysFatal) }

// SyncTo implements File.
func (f *failStopFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full, f.fs.check(err, f.alwaysFatal)
}

// Close implements File.
func (f *failStopFile) Close() error { return f.fs.check(f.File.Close(), f.alwaysFatal) }
