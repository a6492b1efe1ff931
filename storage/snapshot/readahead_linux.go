package snapshot

import (
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// enableReadahead turns readahead back on for the memory-mapped file; bbolt turns it off. The whole file will be read,
// and without readahead each uncached page would cost a disk request.
func enableReadahead(db *bbolt.DB, size int64) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(size), unix.MADV_NORMAL) // A failure is harmless.
}
