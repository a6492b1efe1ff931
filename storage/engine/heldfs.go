package engine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// heldFS is a file system that keeps the tables and blob files of one database open, so that they stay readable if
// somebody deletes them. Pebble opens a file only at its first read.
//
// Pass heldFS as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type heldFS struct {
	vfs.FS
	dir string
	// maxFiles bounds heldFS.files. Further files are readable only while they have their names.
	maxFiles int
	// warnOfLimit logs that maxFiles is reached, once.
	warnOfLimit func()

	mu sync.Mutex // guards the fields below, and maxFiles; no other lock is taken under it
	// files is keyed by path.
	files map[string]File
	// unheld has the paths of the other data files.
	unheld map[string]bool
}

// newHeldFS opens the data files that dir has now. The caller must call releaseAll.
func newHeldFS(inner FS, dir string, maxFiles int, logger *slog.Logger) *heldFS {
	h := &heldFS{FS: inner, dir: dir, maxFiles: maxFiles, files: map[string]File{}, unheld: map[string]bool{}}
	h.warnOfLimit = sync.OnceFunc(func() {
		logger.Warn("the database has more files than it may hold open, so a snapshot cannot rescue it if its directory is deleted; "+
			"a higher limit of open files helps up to 65536", "dir", dir, "held_files", maxFiles)
	})
	names, _ := inner.List(dir) // Pebble reports an error.
	for _, name := range names {
		h.maybeHold(inner.PathJoin(dir, name))
	}
	return h
}

// maybeHold keeps path open if it is a data file of the database, and if there is room.
func (h *heldFS) maybeHold(path string) {
	if !IsDataFile(path) || path != h.PathJoin(h.dir, h.PathBase(path)) {
		return
	}
	h.release(path)
	h.mu.Lock()
	h.unheld[path] = true
	isFull := h.files != nil && len(h.files) >= h.maxFiles
	h.mu.Unlock()
	if isFull {
		h.warnOfLimit()
		return
	}
	h.hold(path)
}

// hold opens one of the unheld files. The database works without, so a failure is ignored.
func (h *heldFS) hold(path string) {
	f, err := h.FS.Open(path)
	if err != nil {
		return
	}
	h.mu.Lock()
	// The file might have been removed meanwhile. Holding it would then keep its bytes on the disk.
	isWanted := h.unheld[path] && len(h.files) < h.maxFiles
	if isWanted {
		h.files[path] = f
		delete(h.unheld, path)
	}
	h.mu.Unlock()
	if !isWanted {
		_ = f.Close() // Nothing was written.
	}
}

// release forgets a file. If that makes room, it returns the path of an unheld file, if there is one.
func (h *heldFS) release(path string) (successor string) {
	h.mu.Lock()
	f := h.files[path]
	delete(h.files, path)
	delete(h.unheld, path)
	for successor = range h.unheld {
		break
	}
	h.mu.Unlock()
	if f == nil {
		return ""
	}
	_ = f.Close() // Nothing was written.
	return successor
}

// HeldFiles counts the data files that stay readable if they are deleted, and the others. Both are 0 without
// Config.HoldFiles.
func (d *DB) HeldFiles() (held, unheld int) {
	if d.held == nil {
		return 0, 0
	}
	d.held.mu.Lock()
	defer d.held.mu.Unlock()
	return len(d.held.files), len(d.held.unheld)
}

// releaseAll closes all files, and holds no further ones. h may be nil.
func (h *heldFS) releaseAll() {
	if h == nil {
		return
	}
	h.mu.Lock()
	files := h.files
	h.files = nil
	h.maxFiles = 0
	h.mu.Unlock()
	for _, f := range files {
		_ = f.Close() // Nothing was written.
	}
}

// Create implements FS.
func (h *heldFS) Create(name string, category vfs.DiskWriteCategory) (File, error) {
	f, err := h.FS.Create(name, category)
	if err == nil {
		h.maybeHold(name)
	}
	return f, err
}

// Link implements FS. Pebble links the tables that it ingests.
func (h *heldFS) Link(from, to string) error {
	err := h.FS.Link(from, to)
	if err == nil {
		h.maybeHold(to)
	}
	return err
}

// Remove implements FS.
func (h *heldFS) Remove(name string) error {
	if successor := h.release(name); successor != "" {
		h.hold(successor)
	}
	return h.FS.Remove(name)
}

// Open implements FS. It returns the held file if the path does not lead to that any more.
func (h *heldFS) Open(name string, opts ...vfs.OpenOption) (File, error) {
	f, err := h.FS.Open(name, opts...)
	h.mu.Lock()
	held := h.files[name]
	h.mu.Unlock()
	isReplaced := held != nil && err == nil && idOf(f).differsFrom(idOf(held))
	if isReplaced {
		_ = f.Close() // Nothing was written.
	}
	if isReplaced || (held != nil && (errors.Is(err, fs.ErrNotExist) || isEnvironmental(err))) {
		return &heldFile{held, io.NewSectionReader(held, 0, math.MaxInt64)}, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	if IsDataFile(name) {
		// A missing file would count as damage, and stop the database. Fail only this read, to keep the other data readable.
		if _, gone := findManifest(h.FS, h.dir); errors.Is(gone, errDeleted) {
			return nil, fmt.Errorf("cannot read %s, which was not held open: %w", h.PathBase(name), gone)
		}
	}
	return nil, err
}

// Unwrap implements FS.
func (h *heldFS) Unwrap() vfs.FS { return h.FS }

// heldFile reads a file that a heldFS owns. Pebble closes a file before it removes it.
type heldFile struct {
	File
	// reader has a position of its own.
	reader io.Reader
}

// Read implements File.
func (f *heldFile) Read(p []byte) (int, error) { return f.reader.Read(p) }

// Close implements File.
func (f *heldFile) Close() error { return nil }
