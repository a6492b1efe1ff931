//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/benchmarks/slowsync"
	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
	"github.com/pebbledash/pebbledash/pkg/testing/processors"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// diskSizeBytes is the size of a disk. Only written blocks take memory.
const diskSizeBytes = 16 << 30

// disks holds a new file system for each member.
type disks struct {
	folders  []string
	devices  []string // major:minor
	throttle *loopdisk.Throttle
	// cleanups undo the steps of mount, in the order of those steps.
	cleanups []func() error
}

// mount mounts a disk on the data directory of each member of a cluster in dir. The logs stay outside. The caller must
// call remove, also after an error.
func (d *disks) mount(dir string, members int, syncDelay time.Duration) (err error) {
	if d.throttle, err = loopdisk.NewThrottle("grid-"); err != nil {
		return err
	}
	d.cleanups = append(d.cleanups, d.throttle.Remove)
	for i := range members {
		if err := d.mountOne(filepath.Join(memberDir(dir, i), "data"), syncDelay); err != nil {
			return err
		}
	}
	return nil
}

// memberDir returns the directory that process.Start gives to a member.
func memberDir(dir string, member int) string { return filepath.Join(dir, fmt.Sprint("m", member+1)) }

func (d *disks) mountOne(folder string, syncDelay time.Duration) (err error) {
	if err := os.MkdirAll(filepath.Dir(folder), 0o700); err != nil {
		return err
	}
	image := folder + ".img"
	if err := loopdisk.Format(image, diskSizeBytes); err != nil {
		return err
	}
	if syncDelay > 0 {
		if image, err = d.delaySyncs(image, syncDelay); err != nil {
			return err
		}
	}
	device, err := loopdisk.MountImage(image, folder)
	if err != nil {
		return err
	}
	d.cleanups = append(d.cleanups, func() error { return unix.Unmount(folder, unix.MNT_DETACH) })
	d.folders = append(d.folders, folder)
	d.devices = append(d.devices, device)
	if err := os.Chmod(folder, 0o700); err != nil {
		return err
	}
	return os.Remove(filepath.Join(folder, "lost+found"))
}

// delaySyncs returns the path of a file that has the contents of image, and slow syncs.
func (d *disks) delaySyncs(image string, delay time.Duration) (string, error) {
	path := image + ".slow"
	fuse, err := slowsync.Mount(path)
	if err != nil {
		return "", err
	}
	defer fuse.Close()
	d.cleanups = append(d.cleanups, func() error { return unix.Unmount(path, unix.MNT_DETACH) })
	cmd := childCommand(slowSyncCommand, image, delay.String())
	cmd.Stdin = fuse
	exited, err := subprocess.Launch(cmd)
	if err != nil {
		return "", err
	}
	d.cleanups = append(d.cleanups, func() error {
		err := cmd.Process.Kill()
		<-exited
		return err
	})
	return path, nil
}

// serveSlowSyncs is the main function of the child process of delaySyncs.
func serveSlowSyncs(path, delayText string) error {
	delay, err := time.ParseDuration(delayText)
	if err != nil {
		return err
	}
	image, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer image.Close()
	if err := processors.RaisePriority(); err != nil {
		return err
	}
	return slowsync.Serve(os.Stdin, image, delay)
}

// discardFreedBlocks keeps the images from growing with all that a long cell writes.
func (d *disks) discardFreedBlocks() error {
	for _, folder := range d.folders {
		if err := loopdisk.DiscardFreedBlocks(folder); err != nil {
			return err
		}
	}
	return nil
}

// limit applies the limits on operations and bytes to each disk.
func (d *disks) limit(limits disk) error {
	for _, device := range d.devices {
		if err := d.throttle.Limit(device, limits.bytesPerSecond, limits.iops); err != nil {
			return err
		}
	}
	return nil
}

// sync writes all dirty pages to the disks.
func (d *disks) sync() error {
	for _, folder := range d.folders {
		dir, err := os.Open(folder)
		if err != nil {
			return err
		}
		if err := errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close()); err != nil {
			return err
		}
	}
	return nil
}

// diskCounters holds the work of a disk. It includes the file system's journal.
type diskCounters struct{ operations, bytes, flushes float64 }

// counters returns the mean of the disks' counters.
func (d *disks) counters() (diskCounters, error) {
	// These are columns of the file; see Linux's Documentation/block/stat.rst.
	const (
		writesColumn  = 4
		sectorsColumn = 6
		flushesColumn = 15
	)
	var mean [flushesColumn + 1]float64
	for _, device := range d.devices {
		text, err := os.ReadFile("/sys/dev/block/" + device + "/stat")
		if err != nil {
			return diskCounters{}, err
		}
		words := strings.Fields(string(text))
		for i, word := range words[:min(len(words), len(mean))] {
			n, err := strconv.ParseFloat(word, 64)
			if err != nil {
				return diskCounters{}, err
			}
			mean[i] += n / float64(len(d.devices))
		}
	}
	return diskCounters{mean[writesColumn], mean[sectorsColumn] * 512, mean[flushesColumn]}, nil
}

// remove undoes mount, and leaves the files. REQUIRES: the servers have ended.
func (d *disks) remove() error {
	var errs []error
	for _, cleanup := range slices.Backward(d.cleanups) {
		errs = append(errs, cleanup())
	}
	return errors.Join(errs...)
}
