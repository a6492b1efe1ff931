package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// ErrReplaced means that another directory has taken the place of the locked one, as a volume does that is mounted late.
var ErrReplaced = errors.New("another directory has taken the place of the one that this process has opened")

// An inode identifies a file. It is zero on a file system in memory.
type inode struct {
	// device has a type that depends on the system.
	device any
	number uint64
}

func (d *Dir) inodeOf(path string) (inode, error) {
	info, err := d.fs.Stat(path)
	if err != nil {
		return inode{}, err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return inode{stat.Dev, stat.Ino}, nil
	}
	return inode{}, nil
}

// isOnDisk reports whether a file exists, and is not on a file system in memory.
func (d *Dir) isOnDisk(path string) bool { return fileOf(d.inodeOf(path)).Value != inode{} }

// isSameFile reports whether two paths are known to lead to the same file.
func (d *Dir) isSameFile(a, b string) bool {
	return d.isOnDisk(a) && fileOf(d.inodeOf(a)).Value == fileOf(d.inodeOf(b)).Value
}

// pin makes d.fs refuse all changes once a path leads to another directory than it does now. Pebble creates and deletes
// its files by their paths, so it would destroy the store that it finds there.
func (d *Dir) pin() (err error) {
	if d.pinned, err = d.inodeOf(d.dir); err != nil {
		return err
	}
	log, err := d.inodeOf(cmp.Or(d.walDir, d.dir))
	if err != nil {
		return err
	}
	d.pinnedLog.Store(&log)
	d.fs = engine.GatedFS(d.fs, d.CheckInPlace)
	return nil
}

// HasLogDevice reports whether --wal-dir is on another device than the member's other files.
//
// REQUIRES: d is locked.
func (d *Dir) HasLogDevice() bool { return d.pinnedLog.Load().device != d.pinned.device }

// CheckInPlace returns an error unless the locked directories are still at their paths. A --wal-dir that was deleted, or made
// anew on the same volume, is no error: the state must still be flushed, and [Dir.RemakeLogDir] takes it over.
func (d *Dir) CheckInPlace() error {
	lockedLog := d.pinnedLog.Load()
	if lockedLog == nil {
		return nil
	}
	now, err := d.inodeOf(d.dir)
	if err != nil {
		return err
	}
	if now != d.pinned {
		return fmt.Errorf("%s: %w", d.dir, ErrReplaced)
	}
	if d.walDir == "" {
		return nil
	}
	log := fileOf(d.inodeOf(d.walDir))
	if !log.IsPresent || log.Value == *lockedLog {
		return log.Err
	}
	if files, err := d.listLog(d.walDir); err != nil || len(files) > 0 || log.Value.device != lockedLog.device {
		return fmt.Errorf("%s: %w", d.walDir, ErrReplaced)
	}
	return nil
}

// RemakeLogDir prepares the directory of a raft log that was deleted for new files. born is the log's Mark.Born.
func (d *Dir) RemakeLogDir(born int64) error {
	if err := d.CheckInPlace(); err != nil {
		return err
	}
	if d.walDir == "" {
		return d.makeDir(d.innerLogDir())
	}
	// A missing volume must not be made up for on the one below it.
	nearest := d.walDir
	for !d.Exists(nearest) && nearest != d.fs.PathDir(nearest) {
		nearest = d.fs.PathDir(nearest)
	}
	if fileOf(d.inodeOf(nearest)).Value.device != d.pinnedLog.Load().device {
		return fmt.Errorf("the volume of --wal-dir=%s is gone: mount it", d.walDir)
	}
	if !d.Exists(d.fs.PathJoin(d.walDir, lockName)) {
		deleted := d.walLock
		d.walLock = nil
		if deleted != nil {
			_ = deleted.Close() // Its file is gone.
		}
		if err := d.lockLogDir(); err != nil {
			return err
		}
	}
	log, err := d.inodeOf(d.walDir)
	if err != nil {
		return err
	}
	d.pinnedLog.Store(&log)
	return d.RecordLogOwner(born)
}

// FS returns the file system through which all of the member's files must be written.
func (d *Dir) FS() engine.FS { return d.fs }
