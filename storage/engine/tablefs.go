package engine

import (
	"bufio"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableSuffix is the extension of tables.
const tableSuffix = ".sst"

// pieceBytes is the size of the write buffer for tables and blob files. Unbuffered, Pebble writes each 8 KiB
// block in two calls, which takes four times as much kernel CPU. A larger buffer gains nothing.
const pieceBytes = 64 << 10

// pieces is a file system that buffers writes to tables and blob files. It is used as a pointer, because Pebble
// compares FS values with ==.
type pieces struct{ vfs.FS }

// Create implements FS.
func (fs *pieces) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, tableSuffix) && !strings.HasSuffix(name, blobSuffix) {
		return f, err
	}
	return inPieces(f), nil
}

// inPieces buffers the writes to f, which must be write-only and sequential.
func inPieces(f vfs.File) vfs.File {
	return &piecesFile{File: f, w: bufio.NewWriterSize(f, pieceBytes)}
}

type piecesFile struct {
	vfs.File
	w      *bufio.Writer
	closed bool
}

// Write implements File. Writes are buffered, so an error may stem from an earlier Write.
func (f *piecesFile) Write(p []byte) (int, error) { return f.w.Write(p) }

// flush writes the buffer, and closes the file if that fails. Pebble does not close an abandoned file that it
// cannot sync, so the file's disk space would otherwise leak.
func (f *piecesFile) flush() error {
	err := f.w.Flush()
	if err != nil {
		err = errors.Join(err, f.close())
	}
	return err
}

// close closes the file at most once, because Pebble panics on a second close.
func (f *piecesFile) close() error {
	if f.closed {
		return nil
	}
	f.closed = true
	return f.File.Close()
}

// Sync implements File.
func (f *piecesFile) Sync() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

// SyncData implements File.
func (f *piecesFile) SyncData() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.SyncData()
}

// SyncTo implements File.
func (f *piecesFile) SyncTo(length int64) (bool, error) {
	if err := f.flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

// Close implements File.
func (f *piecesFile) Close() error { return errors.Join(f.flush(), f.close()) }
