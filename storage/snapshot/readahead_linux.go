package snapshot

import (
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// enableReadahead turns on the readahead that bbolt has turned off, because the whole file will be read.
func enableReadahead(db *bbolt.DB, size int64) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(size), unix.MADV_NORMAL) // A failure is harmless.
}
