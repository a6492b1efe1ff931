//go:build linux

package main

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
)

// diskSizeBytes is the size of a disk. Only written blocks take space.
const diskSizeBytes = 32 << 30

// disks gives each of the store's members a disk whose writes can be limited.
type disks struct {
	folders  []string
	devices  []string // major:minor
	throttle *loopdisk.Throttle
}

// mount creates n disks in dir. The caller must call remove, also after an error.
func (d *disks) mount(dir string, n int) (err error) {
	if d.throttle, err = loopdisk.NewThrottle("kubemark-"); err != nil {
		return err
	}
	for i := range n {
		folder := filepath.Join(dir, fmt.Sprint("disk", i+1))
		device, err := loopdisk.Mount(folder, diskSizeBytes)
		if err != nil {
			return err
		}
		d.folders = append(d.folders, folder)
		d.devices = append(d.devices, device)
	}
	return d.limit(0, 0) // Fail now if the disks cannot be limited.
}

// attach subjects a process to the limits. It does nothing if there are no disks.
func (d *disks) attach(pid int) error {
	if d.throttle == nil {
		return nil
	}
	return d.throttle.Attach(pid)
}

// limit sets the bytes and the writes that each disk takes in a second. 0 means no limit.
func (d *disks) limit(bytes, writes int) error {
	for _, device := range d.devices {
		if err := d.throttle.Limit(device, bytes, writes); err != nil {
			return err
		}
	}
	return nil
}

// remove unmounts the disks, and leaves their files. REQUIRES: the attached processes have ended.
func (d *disks) remove() error {
	if d.throttle == nil {
		return nil
	}
	errs := []error{d.throttle.Remove()}
	for _, folder := range d.folders {
		errs = append(errs, unix.Unmount(folder, unix.MNT_DETACH))
	}
	return errors.Join(errs...)
}
