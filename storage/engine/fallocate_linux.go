package engine

import (
	"os"
	"syscall"
)

// fallocate reserves disk space for a file, and increases the file's size accordingly.
func fallocate(fd uintptr, offset, length int64) error {
	return os.NewSyscallError("fallocate", syscall.Fallocate(int(fd), 0, offset, length))
}
