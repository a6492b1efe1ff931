package engine

import (
	"cmp"
	"container/list"
	"fmt"
	"io"
	"sync/atomic"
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
	// current is the descriptor, or nil. It changes only while refs is 0, so a call that holds a reference needs no lock.
	current   File
	isOpening bool
	// openAt is the file's place in pooledFS.open, or nil.
	openAt *list.Element

	// refs is 0 without a descriptor. Otherwise it is 1 plus the number of running calls that use the descriptor. It
	// changes from or to 0 only under the pool's lock.
	refs atomic.Int64
	// wasUsed is set by each call, and cleared by the search for an idle file.
	wasUsed atomic.Bool
}

// tryAcquire takes a reference if the file has a descriptor.
func (f *pooledFile) tryAcquire() bool {
	for refs := f.refs.Load(); refs > 0; refs = f.refs.Load() {
		if f.refs.CompareAndSwap(refs, refs+1) {
			f.wasUsed.Store(true)
			return true
		}
	}
	return false
}

// acquire returns a descriptor that is valid until release is called. It waits while all descriptors are in use. A call
// holds only one, so the wait ends.
func (f *pooledFile) acquire() (File, error) {
	if f.tryAcquire() {
		return f.current, nil
	}
	p := f.pool
	// Announce the wait before looking for an idle file. Then either we see a release, or it sees us.
	p.numWaiting.Add(1)
	defer p.numWaiting.Add(-1)
	p.mu.Lock()
	defer p.mu.Unlock()
	for !f.tryAcquire() {
		if f.isOpening {
			p.changed.Wait()
		} else if evicted, ok := p.reserveLocked(); !ok {
			p.changed.Wait()
		} else if err := f.openLocked(evicted); err != nil {
			return nil, err
		}
	}
	return f.current, nil
}

// openLocked opens the file in the place that reserveLocked has found. It releases the lock meanwhile.
func (f *pooledFile) openLocked(evicted File) error {
	p := f.pool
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
	f.openAt = p.open.PushBack(f)
	f.refs.Store(1)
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
	if p := f.pool; f.refs.Add(-1) == 1 && p.numWaiting.Load() > 0 {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.changed.Broadcast()
	}
}

// takeLocked takes the descriptor away, if there is one and no call uses it. The caller must close it.
func (f *pooledFile) takeLocked() File {
	if !f.refs.CompareAndSwap(1, 0) {
		return nil
	}
	f.pool.open.Remove(f.openAt)
	f.openAt = nil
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
