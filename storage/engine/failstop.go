package engine

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// blobSuffix is the extension of Pebble's blob files, which hold separated values.
const blobSuffix = ".blob"

// failStop is a file system that intercepts the disk errors that Pebble 2.1.7 mishandles:
//
//   - A failed write, sync or close of a blob file causes a nil dereference (pebblefaults.TestFailedBlobSyncCrashes).
//   - A failed sync of a directory causes a panic (pebblefaults.TestFailedDirectorySyncCrashes).
//   - A failed switch to a new write-ahead log crashes the process, even if the caller recovers from panics
//     (pebblefaults.TestFailedLogSwitchCrashes).
//   - A failed write during Open makes Pebble tear down state that its background jobs still use
//     (pebblefaults.TestFailedOpenCrashes).
//   - A failed read of a table during [DB.Excise] or [Replace] counts as "no more rows". Pebble then deletes the
//     table's rows outside the given range too, and reports success (pebblefaults.TestFailedReadInExciseLosesRows).
//
// failStop reports such an error (see [failStop.fail]), and then blocks the calling goroutine forever. No result
// is safe to return: Pebble would mishandle an error, and nil would claim that the data is on disk.
//
// Pass failStop as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type failStop struct {
	vfs.FS
	// fatal receives the failures that occur after Open has returned.
	fatal func(error)
	// walErrorsFatal makes every failure of a write-ahead log fatal.
	walErrorsFatal bool
	// openErr receives the first failure that occurs during Open.
	openErr chan error
	// opening is set while Open runs.
	opening atomic.Bool
	// mu keeps Open from finishing while a failure is being reported. No other lock is taken under it.
	mu sync.Mutex
	// failed is set once a failure has been reported.
	failed atomic.Bool
	// aborted is set after an error that Pebble treats as fatal. From then on, no files are deleted (see abort).
	aborted atomic.Bool
	// corrupt is set once Pebble has found a corrupt block.
	corrupt atomic.Bool
	// excises counts the running calls of DB.Excise and Replace.
	excises atomic.Int32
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

// abort reports the failure err, and disables all further file deletions. Use it only for errors that Pebble treats as
// fatal. For other errors use [failStop.fail], which lets Pebble free disk space by deleting half-written tables.
func (fs *failStop) abort(err error) {
	// Pebble's latest manifest update may have failed to reach the disk. A restart would then need files that Pebble
	// now considers obsolete, so keep all files.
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

// check handles the result of a disk operation. An error is fatal if alwaysFatal is set or the database is being
// opened. For a fatal error, check reports the failure and blocks forever. Otherwise it returns err.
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
		// Block forever. An error would make Pebble retry the flush in a tight loop (pebblefaults.TestFailedFlushSpins).
		select {}
	}
	f, err := fs.FS.Create(name, category)
	return fs.wrapNew(f, name, err)
}

// ReuseForWrite implements FS.
func (fs *failStop) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(oldname, newname, category)
	return fs.wrapNew(f, newname, err)
}

// wrapNew handles the result of opening a file for writing.
func (fs *failStop) wrapNew(f vfs.File, name string, err error) (vfs.File, error) {
	isFatalWAL := fs.walErrorsFatal && strings.HasSuffix(name, logSuffix)
	if err := fs.check(err, isFatalWAL); err != nil {
		return nil, err
	}
	if alwaysFatal := isFatalWAL || strings.HasSuffix(name, blobSuffix); alwaysFatal || fs.opening.Load() {
		return &failStopFile{f, fs, alwaysFatal}, nil
	}
	return f, nil
}

// Open implements FS.
func (fs *failStop) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err == nil && fs.opening.Load() && (strings.HasSuffix(name, logSuffix) || strings.HasPrefix(fs.PathBase(name), manifestPrefix)) {
		return &rereadFile{File: f, name: name}, nil
	}
	// Empty opts mean that Pebble is about to ingest the table. Such a table needs no wrapper, because ingestion
	// handles read errors correctly.
	if err != nil || !strings.HasSuffix(name, tableSuffix) || len(opts) == 0 {
		return f, err
	}
	f = &failStopFile{f, fs, false}
	if slices.Contains(opts, vfs.SequentialReadsOption) {
		// scannedTable must be the outer wrapper, so that the error from its Close method reaches Pebble.
		f = &scannedTable{File: f, corrupt: &fs.corrupt}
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
	// alwaysFatal makes every failed write, sync, stat or close of this file fatal. If it is false, errors are fatal
	// only while the database is being opened.
	alwaysFatal bool
}

// ReadAt implements File.
func (f *failStopFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if err != nil && f.fs.excises.Load() > 0 {
		return n, f.fs.check(err, true)
	}
	return n, err
}

// Write implements File.
func (f *failStopFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	return n, f.fs.check(err, f.alwaysFatal)
}

// Stat implements File.
func (f *failStopFile) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	if f.alwaysFatal {
		err = f.fs.check(err, true)
	}
	return info, err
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

// open calls pebble.Open on a new goroutine, for the reasons given at [Task]. Only a pebble.Open that returns ends the
// phase of opening, so open must tell a return from an exit.
func (fs *failStop) open(dir string, opts *pebble.Options) (*pebble.DB, error) {
	type result struct {
		db  *pebble.DB
		err error
	}
	done := make(chan result, 1)
	go func() {
		db, err := pebble.Open(dir, opts)
		done <- result{db, err}
	}()
	var err error
	select {
	case r := <-done:
		if err = fs.finishOpen(); err == nil {
			return r.db, r.err
		}
		done <- r
	case err = <-fs.openErr:
	}
	// Pebble would read the statistics of a damaged table again and again.
	go func() {
		if r := <-done; r.db != nil && IsDamage(err) {
			_ = r.db.Close()
		}
	}()
	return nil, err
}
