package engine

import (
	"container/list"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// pooledFS is a file system that reads any number of tables and blob files through a bounded number of descriptors. It
// closes a file that has not been read lately, and opens it again for its next read. A read of an open file takes no lock.
//
// Pebble's MaxOpenFiles is no such bound. It leaves out the files of open iterators, and one iterator opens all tables
// that overlap.
//
// Pass pooledFS as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type pooledFS struct {
	vfs.FS
	maxOpen int
	// numWaiting counts the calls that need a descriptor.
	numWaiting atomic.Int64

	// mu guards the fields below, and those of each pooledFile. No other lock is taken under it.
	mu sync.Mutex
	// changed is signalled when a file has become idle, or has been opened or closed.
	changed sync.Cond
	// numOpen counts the descriptors, and the files that are being opened. Invariant: numOpen <= maxOpen.
	numOpen int
	// open lists the pooledFiles that have a descriptor, the next candidate for eviction first.
	open list.List
}

func newPooledFS(inner FS, maxOpen int) *pooledFS {
	p := &pooledFS{FS: inner, maxOpen: maxOpen}
	p.changed.L = &p.mu
	return p
}

// reserveLocked finds room for one descriptor, if necessary in place of an idle one, which the caller must close.
func (p *pooledFS) reserveLocked() (evicted File, ok bool) {
	if p.numOpen < p.maxOpen {
		p.numOpen++
		return nil, true
	}
	// The first pass spares the files that were used since the last search. The second takes any idle file.
	numFiles := p.open.Len()
	for i := range 2 * numFiles {
		f := p.open.Front().Value.(*pooledFile)
		if !f.wasUsed.Swap(false) || i >= numFiles {
			if evicted = f.takeLocked(); evicted != nil {
				return evicted, true
			}
		}
		p.open.MoveToBack(f.openAt)
	}
	return nil, false
}

// Open implements FS.
func (p *pooledFS) Open(name string, opts ...vfs.OpenOption) (File, error) {
	// Pebble passes no options for a table that it is about to ingest, and closes it at once.
	if !IsDataFile(name) || len(opts) == 0 {
		return p.FS.Open(name, opts...)
	}
	f := &pooledFile{pool: p, name: name, opts: opts}
	f.reader = io.NewSectionReader(f, 0, math.MaxInt64)
	first, err := f.acquire()
	if isEnvironmental(err) && slices.Contains(opts, vfs.SequentialReadsOption) {
		// Let the first read try again. Pebble would fall back to a file that is no scannedTable, and may fail likewise.
		return f, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.release()
	f.File = first
	return f, nil
}

// Unwrap implements FS.
func (p *pooledFS) Unwrap() vfs.FS { return p.FS }
