package snapshot

import (
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// enableReadahead undoes bbolt's advice that its mapping is read at random. A File is read whole, and without
// readahead each page that is not cached costs a request to the disk.
func enableReadahead(db *bbolt.DB, size int64) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(size), unix.MADV_NORMAL) // It is only advice.
}
