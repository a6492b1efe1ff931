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

// pin makes d.fs refuse all changes once a path leads to another directory than it does now. Pebble creates and deletes
// its files by their paths, so it would destroy the store that it finds there.
func (d *Dir) pin() (err error) {
	d.pinned = map[string]inode{}
	for _, dir := range []string{d.dir, cmp.Or(d.walDir, d.dir)} {
		if d.pinned[dir], err = d.inodeOf(dir); err != nil {
			return err
		}
	}
	d.fs = engine.GatedFS(d.fs, d.CheckInPlace)
	return nil
}

// CheckInPlace returns an error unless the locked directories are still at their paths.
func (d *Dir) CheckInPlace() error {
	for dir, locked := range d.pinned {
		now, err := d.inodeOf(dir)
		if err != nil {
			return err
		}
		if now != locked {
			return fmt.Errorf("%s: %w", dir, ErrReplaced)
		}
	}
	return nil
}

// FS returns the file system through which all of the member's files must be written.
func (d *Dir) FS() engine.FS { return d.fs }
