package snapshot

import (
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// enableReadahead asks the kernel to read ahead in db's file, which speeds up reading the whole file. bbolt turns
// readahead off when it opens a file.
func enableReadahead(db *bbolt.DB, size int64) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(size), unix.MADV_NORMAL) // A failure is harmless.
}

// unmapPages takes the pages that were read out of the process's memory. They stay valid, and in the kernel's cache.
func unmapPages(db *bbolt.DB, size int64) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(size), unix.MADV_DONTNEED) // A failure is harmless.
}
