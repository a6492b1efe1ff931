package engine

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Beside the new bytes, a sync writes the rest of their pages. If the file has grown, it also writes the file system's journal.
const syncOverheadBytes, journalBytes = 4 << 10, 16 << 10

// ShapedFS wraps fs so that the syncs of all files on a throttled disk stay below its limit together. It calls onDelay
// for each sync that must wait.
func ShapedFS(fs FS, clk clock.Clock, onDelay func(time.Duration)) FS {
	return &shapedFS{FS: fs, clock: clk, onDelay: onDelay}
}

type shapedFS struct {
	vfs.FS
	clock   clock.Clock
	onDelay func(time.Duration)
	// disks maps a vfs.DeviceID to its *shaper.
	disks sync.Map
}

func (fs *shapedFS) Create(name string, category vfs.DiskWriteCategory) (File, error) {
	return fs.wrap(fs.FS.Create(name, category))
}

func (fs *shapedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (File, error) {
	return fs.wrap(fs.FS.OpenReadWrite(name, category, opts...))
}

func (fs *shapedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (File, error) {
	return fs.wrap(fs.FS.ReuseForWrite(from, to, category))
}

func (fs *shapedFS) Unwrap() vfs.FS { return fs.FS }

func (fs *shapedFS) wrap(f File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		_ = f.Close() // Nothing was written.
		return nil, err
	}
	disk, _ := fs.disks.LoadOrStore(info.DeviceID(), new(shaper))
	return &shapedFile{File: f, fs: fs, size: info.Size(), disk: disk.(*shaper)}, nil
}

type shapedFile struct {
	vfs.File
	fs   *shapedFS
	disk *shaper
	// unsyncedBytes counts the bytes that were written since the last sync.
	unsyncedBytes atomic.Int64
	// size follows the calls of WriteAt. hasGrown is set if one of them has raised it since the last sync.
	size     int64
	hasGrown atomic.Bool
}

func (f *shapedFile) Write(p []byte) (int, error) {
	f.unsyncedBytes.Add(int64(len(p)))
	return f.File.Write(p)
}

func (f *shapedFile) WriteAt(p []byte, offset int64) (int, error) {
	// A [Note] overwrites its first bytes thousands of times between two syncs.
	f.unsyncedBytes.Store(min(f.unsyncedBytes.Load(), offset) + int64(len(p)))
	if end := offset + int64(len(p)); end > f.size {
		f.size = end
		f.hasGrown.Store(true)
	}
	return f.File.WriteAt(p, offset)
}

func (f *shapedFile) Sync() error { return f.shape(portionDelay, f.File.Sync) }

func (f *shapedFile) SyncData() error { return f.shape(portionDelay, f.File.SyncData) }

// SyncTo takes a whole portion in one turn, while a large record of the log takes several. So a storm cannot outrun its flushes.
func (f *shapedFile) SyncTo(length int64) (isFull bool, err error) {
	err = f.shape(maxShapingDelay, func() error {
		isFull, err = f.File.SyncTo(length)
		return err
	})
	return isFull, err
}

// shape calls syncFile after the turns that the file's new bytes need.
func (f *shapedFile) shape(maxTurn time.Duration, syncFile func() error) error {
	clk := f.fs.clock
	bytes, began := f.unsyncedBytes.Swap(0)+syncOverheadBytes, clk.Now()
	if f.hasGrown.Swap(false) {
		bytes += journalBytes
	}
	for left, end := bytes, began.Add(maxShapingDelay); left > 0 && began.Before(end); {
		var delay time.Duration
		if delay, left = f.disk.reserve(began, left, maxTurn); delay > 0 {
			f.fs.onDelay(delay)
			<-clk.After(delay)
			began = clk.Now()
		}
	}
	err := syncFile()
	now := clk.Now()
	f.disk.observe(now, bytes, now.Sub(began))
	return err
}
