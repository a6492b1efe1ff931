package nonblock

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// maxRawBytes and maxRawParts limit the data in one syscall.RawSyscall. Such a call must return quickly, because it
// holds a P of Go's scheduler and delays the garbage collector.
const (
	maxRawBytes = 64 << 10
	maxRawParts = 16
)

func useRawSyscall(bytes int) bool { return !invariants.Enabled && bytes > 0 && bytes <= maxRawBytes }

func result(n, _ uintptr, errno syscall.Errno) (int, error) {
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}

// Read is read(2). REQUIRES: fd does not block.
func Read(fd uintptr, b []byte) (int, error) {
	if !useRawSyscall(len(b)) {
		return syscall.Read(int(fd), b)
	}
	return result(syscall.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b))))
}

// Write is write(2). REQUIRES: fd does not block.
func Write(fd uintptr, b []byte) (int, error) {
	if !useRawSyscall(len(b)) {
		return syscall.Write(int(fd), b)
	}
	return result(syscall.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b))))
}

// Writev is writev(2). REQUIRES: fd does not block.
func Writev(fd uintptr, parts [][]byte) (int, error) {
	if len(parts) == 1 {
		return Write(fd, parts[0])
	}
	var vector [maxRawParts]unix.Iovec
	bytes := 0
	for i, p := range parts[:min(len(parts), maxRawParts)] {
		vector[i].Base = unsafe.SliceData(p)
		vector[i].SetLen(len(p))
		bytes += len(p)
	}
	if len(parts) <= maxRawParts && useRawSyscall(bytes) {
		return result(syscall.RawSyscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&vector[0])), uintptr(len(parts))))
	}
	if invariants.Enabled {
		// This dummy write prevents false reports from the race detector. The detector treats syscall.Write as
		// synchronization with the reader, but it ignores unix.Writev.
		_, _ = syscall.Write(-1, nil)
	}
	return unix.Writev(int(fd), parts)
}
