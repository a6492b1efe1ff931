package liveness

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// disk is a file system in memory on which the syncs of the raft log take time.
//
// NB: simulated time stands still while a goroutine waits for a mutex. So a test must not let a member truncate its
// log during a slow sync.
type disk struct {
	engine.FS
	// syncNanos is the duration of each sync.
	syncNanos atomic.Int64
	// meter charges each sync besides.
	meter
	unsyncedBytes atomic.Int64
	// tableBytesPerSecond is the speed of flushes and LSM compactions. 0 means that they take no time.
	tableBytesPerSecond atomic.Int64
}

// hungTables is a speed at which nothing is written.
const hungTables = -1

func (d *disk) setSync(t time.Duration) { d.syncNanos.Store(int64(t)) }

func (d *disk) Create(name string, category vfs.DiskWriteCategory) (engine.File, error) {
	f, err := d.FS.Create(name, category)
	return d.wrap(name, f), err
}

func (d *disk) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (engine.File, error) {
	f, err := d.FS.OpenReadWrite(name, category, opts...)
	return d.wrap(name, f), err
}

func (d *disk) wrap(name string, f engine.File) engine.File {
	switch {
	case f == nil:
		return nil
	case strings.Contains(name, "/raft"):
		return logFile{f, d}
	case strings.HasSuffix(name, ".blob"), strings.HasSuffix(name, ".sst"):
		return tableFile{f, d}
	}
	return f
}

type tableFile struct {
	engine.File
	disk *disk
}

func (f tableFile) Write(p []byte) (int, error) {
	speed := f.disk.tableBytesPerSecond.Load()
	for ; speed == hungTables; speed = f.disk.tableBytesPerSecond.Load() {
		pass(electionTimeout / 10)
	}
	if speed > 0 {
		pass(time.Duration(len(p)) * time.Second / time.Duration(speed))
	}
	return f.File.Write(p)
}

type logFile struct {
	engine.File
	disk *disk
}

func (f logFile) WriteAt(p []byte, offset int64) (int, error) {
	f.disk.unsyncedBytes.Add(int64(len(p)))
	return f.File.WriteAt(p, offset)
}

func (f logFile) SyncData() error {
	f.disk.charge(int(f.disk.unsyncedBytes.Swap(0)))
	// Wait in steps, so that the sync ends when the disk recovers.
	for began := now(); ; {
		left := time.Duration(f.disk.syncNanos.Load()) - now().Sub(began)
		if left <= 0 {
			return f.File.SyncData()
		}
		pass(min(left, electionTimeout))
	}
}
