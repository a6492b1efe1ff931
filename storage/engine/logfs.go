package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// logSuffix is the extension of write-ahead logs.
const logSuffix = ".log"

// preallocFS is a file system that makes syncs of a write-ahead log faster, by extending the file in advance.
//
// Pass it to Pebble as a pointer. Pebble compares file systems with ==, which can panic for struct values.
type preallocFS struct{ vfs.FS }

// Create implements FS.
func (fs *preallocFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return maybePreallocFile(f, name, err)
}

// ReuseForWrite implements FS.
func (fs *preallocFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(oldname, newname, category)
	return maybePreallocFile(f, newname, err)
}

func maybePreallocFile(f vfs.File, name string, err error) (vfs.File, error) {
	if err != nil || !strings.HasSuffix(name, logSuffix) || f.Fd() == vfs.InvalidFd {
		return f, err
	}
	return &preallocFile{f}, nil
}

type preallocFile struct{ vfs.File }

// Preallocate implements File.
func (f *preallocFile) Preallocate(offset, length int64) error {
	// Grow the log file in advance. Syncs then take a third less time, because the file system has no new length to
	// record. The added zeros are harmless: Pebble treats them as the end of the log.
	if err := fallocate(f.Fd(), offset, length); err != nil {
		return f.File.Preallocate(offset, length)
	}
	return nil
}
