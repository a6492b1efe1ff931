package engine

import (
	"os"
	"syscall"
)

// fallocate reserves space for a file and extends the file to cover it.
func fallocate(fd uintptr, offset, length int64) error {
	return os.NewSyscallError("fallocate", syscall.Fallocate(int(fd), 0, offset, length))
}
