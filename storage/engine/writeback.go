package engine

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// portionBytes is the size of a portion. Cloud disks count a write of up to this size as one operation.
const portionBytes = 256 << 10

// writeback hands new tables and blob files to the disk in portions, one at a time. A sync of the raft log waits for
// everything that the disk has been given, which would otherwise be a whole flush.
type writeback struct {
	// backlog is the number of memtables in the last flush. Portions grow with it: the flushes then get a larger share
	// of the disk, which slows down a storm before Pebble stalls the writes of all groups.
	backlog atomic.Int64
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
	if err != nil || f.syncsFully || f.written-f.handedOver < max(f.pace.backlog.Load(), 1)*portionBytes {
		return n, err
	}
	// SyncTo waits for the previous portion, but not for this one.
	f.syncsFully, err = f.SyncTo(f.written)
	f.handedOver = f.written
	return n, err
}
