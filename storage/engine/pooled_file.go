package engine

import (
	"cmp"
	"container/list"
	"fmt"
	"io"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// pooledFile is a file for reading, which has a descriptor only at times.
type pooledFile struct {
	// File is the first descriptor, and might be closed or nil. It serves only to refuse writes.
	File
	pool *pooledFS
	name string
	opts []vfs.OpenOption
	// reader has the position for Read.
	reader io.Reader

	// id identifies the file that was opened first. Only the call that has set isOpening uses it.
	id fileID
	// current is the descriptor, or nil.
	current   File
	isOpening bool
	// calls counts the running calls that use the descriptor.
	calls int
	// idleAt is the file's place in pooledFS.idle, or nil.
	idleAt *list.Element
}

// acquire returns a descriptor that is valid until release is called. It waits while all descriptors are in use. A call
// holds only one, so the wait ends.
func (f *pooledFile) acquire() (File, error) {
	p := f.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	for f.current == nil {
		if f.isOpening || (p.numOpen == p.maxOpen && p.idle.Len() == 0) {
			p.changed.Wait()
		} else if err := f.openLocked(); err != nil {
			return nil, err
		}
	}
	f.leaveIdleLocked()
	f.calls++
	return f.current, nil
}

// openLocked opens the file, if necessary in place of an idle one. It releases the lock meanwhile.
func (f *pooledFile) openLocked() error {
	p := f.pool
	var evicted File
	if p.numOpen == p.maxOpen {
		evicted = p.idle.Front().Value.(*pooledFile).takeLocked()
	} else {
		p.numOpen++
	}
	f.isOpening = true
	p.mu.Unlock()
	if evicted != nil {
		_ = evicted.Close() // Nothing was written.
	}
	file, err := f.openSame()
	p.mu.Lock()
	f.isOpening = false
	p.changed.Broadcast()
	if err != nil {
		p.numOpen--
		return err
	}
	f.current = file
	return nil
}

// openSame opens the path, unless another file has taken it, as when a volume is mounted over the directory.
func (f *pooledFile) openSame() (File, error) {
	file, err := f.pool.FS.Open(f.name, f.opts...)
	if err != nil {
		return nil, err
	}
	id := idOf(file)
	if id.differsFrom(f.id) {
		_ = file.Close() // Nothing was written.
		return nil, fmt.Errorf("another file has taken the place of %s: %w", f.name, errDeleted)
	}
	f.id = cmp.Or(f.id, id)
	return file, nil
}

// A fileID identifies a file on a disk. It is zero if the file system does not tell.
type fileID struct {
	// device has a type that depends on the system.
	device any
	inode  uint64
}

func idOf(f File) fileID {
	if info, err := f.Stat(); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return fileID{stat.Dev, stat.Ino}
		}
	}
	return fileID{}
}

func (id fileID) differsFrom(other fileID) bool {
	return id != other && id != fileID{} && other != fileID{}
}

func (f *pooledFile) release() {
	p := f.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.calls--; f.calls == 0 {
		f.idleAt = p.idle.PushBack(f)
		p.changed.Broadcast()
	}
}

func (f *pooledFile) leaveIdleLocked() {
	if f.idleAt != nil {
		f.pool.idle.Remove(f.idleAt)
		f.idleAt = nil
	}
}

// takeLocked takes the descriptor away, if there is one. The caller must close it.
func (f *pooledFile) takeLocked() File {
	f.leaveIdleLocked()
	file := f.current
	f.current = nil
	return file
}

// ReadAt implements File.
func (f *pooledFile) ReadAt(b []byte, offset int64) (int, error) {
	file, err := f.acquire()
	if err != nil {
		return 0, err
	}
	defer f.release()
	return file.ReadAt(b, offset)
}

// Read implements File.
func (f *pooledFile) Read(b []byte) (int, error) { return f.reader.Read(b) }

// Stat implements File.
func (f *pooledFile) Stat() (vfs.FileInfo, error) {
	file, err := f.acquire()
	if err != nil {
		return nil, err
	}
	defer f.release()
	return file.Stat()
}

// Prefetch implements File.
func (f *pooledFile) Prefetch(offset, length int64) error {
	file, err := f.acquire()
	if err != nil {
		return err
	}
	defer f.release()
	return file.Prefetch(offset, length)
}

// Fd implements File. A descriptor's number could belong to another file at any time.
func (f *pooledFile) Fd() uintptr { return vfs.InvalidFd }

// Close implements File. REQUIRES: no other call is running.
func (f *pooledFile) Close() error {
	p := f.pool
	p.mu.Lock()
	file := f.takeLocked()
	p.mu.Unlock()
	if file == nil {
		return nil
	}
	err := file.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.numOpen--
	p.changed.Broadcast()
	return err
}
