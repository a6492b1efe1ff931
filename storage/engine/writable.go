package engine

import (
	"errors"
	"fmt"
	"io/fs"
)

const (
	// lockName is the file that Pebble locks while a database is open.
	lockName = "LOCK"
	// probeName is the file that CheckWritable writes and deletes. A crash may leave it behind, which does no harm.
	probeName = "PROBE"
	// probeBytes is too large for a file system to keep in the file's inode.
	probeBytes = 4 << 10
	// maxCompactionRoomBytes limits the room that CheckWritable demands for the LSM compaction that a flush may start.
	maxCompactionRoomBytes = 64 << 20
)

// CheckInPlace returns an error if the database's directory was deleted or emptied. The open database may then be the
// last copy of its data.
func (d *DB) CheckInPlace() error {
	if _, err := d.fs.Stat(d.fs.PathJoin(d.dir, lockName)); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the files in %s were deleted", d.dir)
	}
	return nil
}

// CheckWritable returns an error unless the disk can take a flush now. A failed flush is fatal for the database, so
// nothing that only reads may start one without this check.
//
// REQUIRES: the database was opened with [Open].
func (d *DB) CheckWritable() error {
	if err := d.CheckInPlace(); err != nil {
		return err
	}
	m := d.Metrics()
	needed := m.MemTable.Size + min(m.DiskSpaceUsage(), maxCompactionRoomBytes)
	if left, _, known, _ := SpaceLeft(d.fs, d.dir); known && left < needed {
		return fmt.Errorf("the disk of %s has %d KiB free, and a flush needs up to %d KiB", d.dir, left>>10, needed>>10)
	}
	// Only a write reveals a read-only disk, a user's quota or missing rights.
	path := d.fs.PathJoin(d.dir, probeName)
	f, err := d.fs.Create(path, "pebbledash-note")
	if err != nil {
		return err
	}
	if _, err = f.Write(make([]byte, probeBytes)); err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	_ = d.fs.Remove(path) // A concurrent call may have deleted it.
	return err
}
