package engine

import (
	"bufio"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableSuffix is the file name extension of SSTables.
const tableSuffix = ".sst"

// writeBufferBytes is the size of the write buffer for tables and blob files. A larger buffer gains nothing.
const writeBufferBytes = 64 << 10

// bufferedFS is a file system that adds a write buffer to each table and blob file. Without the buffer, Pebble makes
// two system calls for each 8 KiB block, and uses four times as much kernel CPU.
//
// Pass bufferedFS as a pointer. Pebble compares file systems with ==, which panics on a struct that holds an
// uncomparable value.
type bufferedFS struct {
	vfs.FS
	pace *writeback
	debt *debtMeter
	// isUnpaced is Config.IsRestore.
	isUnpaced bool
}

// Create implements FS.
func (fs *bufferedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || (!strings.HasSuffix(name, tableSuffix) && !strings.HasSuffix(name, blobSuffix)) {
		return f, err
	}
	f = &meteredFile{File: f, meter: fs.debt, isFlush: category == flushCategory}
	if !fs.isUnpaced {
		f = inPortions(f, fs.pace)
	}
	return newBufferedFile(f), nil
}

// newBufferedFile buffers the writes to f. The caller must write sequentially, and must not read the file.
func newBufferedFile(f vfs.File) vfs.File {
	return &bufferedFile{File: f, w: bufio.NewWriterSize(f, writeBufferBytes)}
}

type bufferedFile struct {
	vfs.File
	w      *bufio.Writer
	closed bool
}

// Write implements File. Writes are buffered, so an error may stem from an earlier Write.
func (f *bufferedFile) Write(p []byte) (int, error) { return f.w.Write(p) }

// flush writes the buffer. On an error it closes the file.
func (f *bufferedFile) flush() error {
	err := f.w.Flush()
	if err != nil {
		// Close the file here, or its disk space would leak: Pebble does not close a file after a failed sync
		// (pebblefaults.TestFailedSyncLeaksFile).
		err = errors.Join(err, f.close())
	}
	return err
}

// close closes the file at most once, because Pebble panics on a second close.
func (f *bufferedFile) close() error {
	if f.closed {
		return nil
	}
	f.closed = true
	return f.File.Close()
}

// Sync implements File.
func (f *bufferedFile) Sync() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

// SyncData implements File.
func (f *bufferedFile) SyncData() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.SyncData()
}

// SyncTo implements File.
func (f *bufferedFile) SyncTo(length int64) (bool, error) {
	if err := f.flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

// Close implements File.
func (f *bufferedFile) Close() error { return errors.Join(f.flush(), f.close()) }
