//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
)

// diskSizeBytes is the size of a disk. Only written blocks take space.
const diskSizeBytes = 32 << 30

// disks gives each of the store's machines a disk whose writes can be limited.
type disks struct {
	folders []string
	devices []string // major:minor
	cgroup  string   // the limits apply to the processes in this directory
	isV1    bool
}

// mount creates n disks in dir. The caller must call remove, also after an error.
func (d *disks) mount(dir string, n int) (err error) {
	root := "/sys/fs/cgroup"
	if _, err := os.Stat(root + "/blkio/blkio.throttle.write_bps_device"); err == nil {
		root, d.isV1 = root+"/blkio", true
	}
	if d.cgroup, err = os.MkdirTemp(root, "kubemark-"); err != nil {
		return fmt.Errorf("cannot make a cgroup to limit the disks; a container must be privileged for that: %w", err)
	}
	for i := range n {
		folder := filepath.Join(dir, fmt.Sprint("disk", i+1))
		device, err := loopdisk.Mount(folder, diskSizeBytes)
		if err != nil {
			return err
		}
		d.folders, d.devices = append(d.folders, folder), append(d.devices, device)
	}
	if err := d.limit(0, 0); err != nil {
		return fmt.Errorf("cannot limit the disks; add +io to %s/cgroup.subtree_control: %w", root, err)
	}
	return nil
}

// attach subjects a process to the limits. It does nothing if there are no disks.
func (d *disks) attach(pid int) error {
	if d.cgroup == "" {
		return nil
	}
	return d.set("cgroup.procs", strconv.Itoa(pid))
}

// limit sets the bytes and the writes that each disk takes in a second. 0 means no limit.
func (d *disks) limit(bytes, writes int) error {
	for _, device := range d.devices {
		for unit, n := range map[string]int{"bps": bytes, "iops": writes} {
			file, value := "io.max", fmt.Sprintf("w%s=%d", unit, n)
			if d.isV1 {
				file, value = "blkio.throttle.write_"+unit+"_device", strconv.Itoa(n)
			} else if n == 0 {
				value = "w" + unit + "=max"
			}
			if err := d.set(file, device+" "+value); err != nil {
				return err
			}
		}
	}
	return nil
}

// set writes to a file of the cgroup. It never creates one, because that would limit nothing.
func (d *disks) set(file, text string) error {
	f, err := os.OpenFile(filepath.Join(d.cgroup, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// remove unmounts the disks, and leaves their files. REQUIRES: the attached processes have ended.
func (d *disks) remove() error {
	if d.cgroup == "" {
		return nil
	}
	errs := []error{os.Remove(d.cgroup)}
	for _, folder := range d.folders {
		errs = append(errs, unix.Unmount(folder, unix.MNT_DETACH))
	}
	return errors.Join(errs...)
}
