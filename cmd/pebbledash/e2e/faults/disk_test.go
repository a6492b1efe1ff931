//go:build linux

package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
)

const (
	// diskBytes is the size of a member's disk. The file is sparse, so only written blocks take space.
	diskBytes = 4 << 30

	// slowWrites is the number of writes per second of a slow disk. One sync needs several writes.
	slowWrites = 40

	// throttleFile is the file that sets a device's limit of writes per second. It exists only with cgroup v1.
	throttleFile = "/sys/fs/cgroup/blkio/blkio.throttle.write_iops_device"

	// These are the ioctl numbers FIFREEZE and FITHAW from linux/fs.h.
	freezeRequest = 0xc0045877
	thawRequest   = 0xc0045878

	diskSuffix = ".disk"
)

// disk is an ext4 file system in a file. It can be filled, slowed down and frozen.
type disk struct {
	folder string // where it is mounted
	device string // major:minor
}

// newDisk creates and mounts a disk under scratch. clearDisks removes it.
func newDisk(scratch, name string) (*disk, error) {
	if err := os.MkdirAll(scratch, 0o700); err != nil {
		return nil, err
	}
	folder := filepath.Join(scratch, name+diskSuffix)
	device, err := loopdisk.Mount(folder, diskBytes)
	if err != nil {
		return nil, err
	}
	d := &disk{folder: folder, device: device}
	// Reset the write limit, because a loop device keeps the limit that its previous user set.
	if canThrottle() {
		return d, errors.Join(d.throttle(0), d.limitBandwidth(0))
	}
	return d, nil
}

func canThrottle() bool {
	_, err := os.Stat(throttleFile)
	return err == nil
}

// throttle limits the writes per second; 0 removes the limit.
func (d *disk) throttle(writes int) error {
	return os.WriteFile(throttleFile, fmt.Appendf(nil, "%s %d", d.device, writes), 0o600)
}

// limitBandwidth limits the bytes written per second; 0 removes the limit.
func (d *disk) limitBandwidth(bytes int) error {
	return os.WriteFile(strings.Replace(throttleFile, "iops", "bps", 1), fmt.Appendf(nil, "%s %d", d.device, bytes), 0o600)
}

// freeze blocks all writers. A blocked process cannot even be killed.
func (d *disk) freeze() error { return ioctl(d.folder, freezeRequest) }

// thaw undoes freeze.
func (d *disk) thaw() error { return ioctl(d.folder, thawRequest) }

func ioctl(folder string, request uint) error {
	f, err := os.Open(folder)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetInt(int(f.Fd()), request, 0)
}

func (d *disk) ballast() string { return filepath.Join(d.folder, "ballast") }

// fill allocates all free blocks.
func (d *disk) fill() error {
	f, err := os.Create(d.ballast())
	if err != nil {
		return err
	}
	defer f.Close()
	var size int64
	for chunk := int64(diskBytes); chunk >= 4096; {
		switch err := unix.Fallocate(int(f.Fd()), 0, size, chunk); {
		case err == nil:
			size += chunk
		case errors.Is(err, unix.ENOSPC):
			chunk /= 2
		case !errors.Is(err, unix.EINTR):
			return err
		}
	}
	return nil
}

// isFull reports whether the disk has been filled and not emptied since.
func (d *disk) isFull() bool {
	_, err := os.Stat(d.ballast())
	return err == nil
}

// empty undoes fill.
func (d *disk) empty() error {
	err := os.Remove(d.ballast())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// clearDisks thaws and removes all disks under scratch.
// REQUIRES: no process uses these disks, except processes that are blocked on a frozen disk.
func clearDisks(scratch string) error {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return err
	}
	var errs []error
	for _, line := range strings.Split(string(mounts), "\n") {
		fields := strings.Fields(line)
		if len(fields) < 2 || filepath.Dir(fields[1]) != scratch || !strings.HasSuffix(fields[1], diskSuffix) {
			continue
		}
		// Ignore the error: thawing fails if the disk is not frozen.
		_ = ioctl(fields[1], thawRequest)
		errs = append(errs, run("umount", "--lazy", fields[1]))
	}
	return errors.Join(append(errs, os.RemoveAll(scratch))...)
}
