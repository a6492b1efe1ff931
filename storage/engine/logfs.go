package engine

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// logSuffix is the extension of write-ahead logs.
const logSuffix = ".log"

// longLogs is a file system that makes syncs of a write-ahead log faster, by extending the file in advance.
//
// longLogs is used as a pointer, because Pebble compares FS values with ==.
type longLogs struct{ vfs.FS }

// Create implements FS.
func (fs *longLogs) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return longLog(f, name, err)
}

// ReuseForWrite implements FS.
func (fs *longLogs) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(oldname, newname, category)
	return longLog(f, newname, err)
}

func longLog(f vfs.File, name string, err error) (vfs.File, error) {
	if err != nil || !strings.HasSuffix(name, logSuffix) || f.Fd() == vfs.InvalidFd {
		return f, err
	}
	return &longLogFile{f}, nil
}

type longLogFile struct{ vfs.File }

// Preallocate implements File.
func (f *longLogFile) Preallocate(offset, length int64) error {
	// Extend the file now. Otherwise each sync would also have to journal a new file length, which takes a third of the
	// sync's time. The unused tail is harmless: Pebble reads zeros as the end of a log.
	if err := lengthen(f.Fd(), offset, length); err != nil {
		return f.File.Preallocate(offset, length)
	}
	return nil
}
