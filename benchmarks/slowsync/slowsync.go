//go:build linux

package slowsync

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The operations and sizes of version 7.31 of the protocol; see Linux's include/uapi/linux/fuse.h.
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opRelease     = 18
	opFsync       = 20
	opInit        = 26
	opInterrupt   = 36
	opBatchForget = 42

	inHeaderBytes  = 40
	outHeaderBytes = 16
	writeInBytes   = 40
	maxWriteBytes  = 1 << 20
)

// commitBlockPrefix begins the block that ends a transaction in ext4's journal.
const commitBlockPrefix = "\xc0\x3b\x39\x98\x00\x00\x00\x02"

// Mount creates the file path, and mounts a FUSE file system on it. The caller must pass the result to [Serve] before
// anything uses the path, and must unmount the path in the end.
func Mount(path string) (*os.File, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot open /dev/fuse, which a disk with slow syncs needs: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0", fd, unix.S_IFREG)
	if err := unix.Mount("slowsync", path, "fuse", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot mount FUSE on %s: %w", path, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil
}

// server answers the requests for one file.
type server struct {
	image *os.File
	size  int64
	delay time.Duration
	// wroteCommit is set if the journal has written a commit block since the last flush.
	wroteCommit bool
}

// Serve answers the kernel's requests with the contents of image, until the file system is unmounted.
func Serve(fuse, image *os.File, delay time.Duration) error {
	info, err := image.Stat()
	if err != nil {
		return err
	}
	s := &server{image: image, size: info.Size(), delay: delay}
	request := make([]byte, maxWriteBytes+os.Getpagesize())
	for {
		n, err := fuse.Read(request)
		if errors.Is(err, unix.ENODEV) {
			return nil
		} else if err != nil {
			return err
		}
		op := binary.NativeEndian.Uint32(request[4:])
		if op == opForget || op == opBatchForget || op == opInterrupt {
			continue // These have no response.
		}
		body, errno := s.answer(op, request[inHeaderBytes:n])
		response := make([]byte, outHeaderBytes, outHeaderBytes+len(body))
		binary.NativeEndian.PutUint32(response, uint32(cap(response)))
		binary.NativeEndian.PutUint32(response[4:], uint32(-int32(errno)))
		copy(response[8:], request[8:16]) // The request's ID.
		// ENOENT means that the request was interrupted.
		if _, err := fuse.Write(append(response, body...)); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

func (s *server) answer(op uint32, in []byte) ([]byte, unix.Errno) {
	order := binary.NativeEndian
	switch op {
	case opInit:
		const (
			bigWrites = 1 << 5
			maxPages  = 1 << 22
		)
		out := make([]byte, 64) // fuse_init_out
		order.PutUint32(out, 7)
		order.PutUint32(out[4:], 31)
		order.PutUint32(out[12:], bigWrites|maxPages)
		order.PutUint32(out[20:], maxWriteBytes)
		order.PutUint16(out[28:], uint16(maxWriteBytes/os.Getpagesize()))
		return out, 0
	case opGetattr:
		const validSeconds = 24 * 60 * 60
		out := make([]byte, 104) // fuse_attr_out
		order.PutUint64(out, validSeconds)
		order.PutUint64(out[16:], 1) // inode
		order.PutUint64(out[24:], uint64(s.size))
		order.PutUint32(out[76:], unix.S_IFREG|0o600)
		order.PutUint32(out[80:], 1) // links
		return out, 0
	case opOpen:
		const directIO = 1
		out := make([]byte, 16) // fuse_open_out
		order.PutUint32(out[8:], directIO)
		return out, 0
	case opRead:
		offset := min(int64(order.Uint64(in[8:])), s.size)
		out := make([]byte, min(int64(order.Uint32(in[16:])), s.size-offset))
		if _, err := s.image.ReadAt(out, offset); err != nil {
			return nil, unix.EIO
		}
		return out, 0
	case opWrite:
		data := in[writeInBytes:]
		if _, err := s.image.WriteAt(data, int64(order.Uint64(in[8:]))); err != nil {
			return nil, unix.EIO
		}
		s.wroteCommit = s.wroteCommit || bytes.HasPrefix(data, []byte(commitBlockPrefix))
		out := make([]byte, 8) // fuse_write_out
		order.PutUint32(out, uint32(len(data)))
		return out, 0
	case opFsync:
		// A sync that commits the journal flushes twice: before and after the commit block. Only the first flush is
		// slow, so that every sync takes the same time, whether it appends or overwrites.
		if !s.wroteCommit {
			time.Sleep(s.delay)
		}
		s.wroteCommit = false
		return nil, 0
	case opRelease:
		return nil, 0
	default:
		return nil, unix.ENOSYS
	}
}
