package engine

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// minPortionBytes and maxPortionBytes bound the size of a portion.
	minPortionBytes = writeBufferBytes
	maxPortionBytes = 1 << 20
	// portionDelay is how long the disk should take for one portion.
	portionDelay = 5 * time.Millisecond
)

// writeback hands new tables and blob files to the disk in portions, one at a time. A sync of the raft log waits for
// everything that the disk has been given, so the portions of a slow or busy disk are small.
type writeback struct {
	portionBytes atomic.Int64
	// backlog is the number of memtables in the last flush. Portions grow with it: the flushes then get a larger share
	// of the disk, which slows down a storm before Pebble stalls the writes of all groups.
	backlog atomic.Int64
}

// observe adapts the portions to the time that one of them had to wait for its predecessor.
func (w *writeback) observe(waited time.Duration) {
	n := w.portionBytes.Load()
	if waited > portionDelay {
		n = int64(float64(n) * float64(portionDelay) / float64(waited))
	} else {
		n += minPortionBytes / 16
	}
	w.portionBytes.Store(min(max(n, minPortionBytes), maxPortionBytes))
}

// portionedFile is a file that is written sequentially, at the pace of a [writeback].
type portionedFile struct {
	vfs.File
	pace *writeback
	// written counts the bytes of the file. The disk has been given the first handedOver of them.
	written, handedOver int64
	// syncsFully is set if each portion would cost a whole sync, as on file systems other than ext4. Pebble's own sync
	// after each MiB must then do.
	syncsFully bool
}

// inPortions wraps f in a portionedFile, if it is on a disk.
func inPortions(f vfs.File, pace *writeback) vfs.File {
	if f.Fd() == vfs.InvalidFd {
		return f
	}
	return &portionedFile{File: f, pace: pace}
}

// Write implements File.
func (f *portionedFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	f.written += int64(n)
	backlog := max(f.pace.backlog.Load(), 1)
	if err != nil || f.syncsFully || f.written-f.handedOver < max(f.pace.portionBytes.Load(), backlog*backlog*minPortionBytes) {
		return n, err
	}
	began := clock.Real{}.Now()
	// SyncTo waits for the previous portion, but not for this one.
	f.syncsFully, err = f.SyncTo(f.written)
	f.handedOver = f.written
	f.pace.observe(clock.Real{}.Since(began))
	return n, err
}
