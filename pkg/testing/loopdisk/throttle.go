//go:build linux

package loopdisk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Throttle is a cgroup that limits the writes of its processes. Each device has its own limits.
type Throttle struct {
	dir  string
	isV1 bool
}

// NewThrottle creates a cgroup whose name begins with prefix.
func NewThrottle(prefix string) (*Throttle, error) {
	t := &Throttle{}
	root := "/sys/fs/cgroup"
	if _, err := os.Stat(root + "/blkio/blkio.throttle.write_bps_device"); err == nil {
		root += "/blkio"
		t.isV1 = true
	}
	var err error
	if t.dir, err = os.MkdirTemp(root, prefix); err != nil {
		return nil, fmt.Errorf("cannot make a cgroup to limit the disks; a container must be privileged for that: %w", err)
	}
	return t, nil
}

// Attach subjects a process to the limits.
func (t *Throttle) Attach(pid int) error { return t.set("cgroup.procs", strconv.Itoa(pid)) }

// Limit sets the bytes and the writes that a device takes in a second. 0 means no limit.
func (t *Throttle) Limit(device string, bytes, writes int) error {
	for unit, n := range map[string]int{"bps": bytes, "iops": writes} {
		file := "io.max"
		value := fmt.Sprintf("w%s=%d", unit, n)
		if t.isV1 {
			file = "blkio.throttle.write_" + unit + "_device"
			value = strconv.Itoa(n)
		} else if n == 0 {
			value = "w" + unit + "=max"
		}
		if err := t.set(file, device+" "+value); err != nil {
			return fmt.Errorf("cannot limit the disk; with cgroup v2, add +io to /sys/fs/cgroup/cgroup.subtree_control: %w", err)
		}
	}
	return nil
}

// WrittenBytes returns the bytes that the attached processes have submitted to a device. It needs cgroup v1.
func (t *Throttle) WrittenBytes(device string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(t.dir, "blkio.throttle.io_service_bytes"))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if number, ok := strings.CutPrefix(line, device+" Write "); ok {
			return strconv.ParseInt(strings.TrimSpace(number), 10, 64)
		}
	}
	return 0, nil
}

// Remove removes the cgroup. REQUIRES: the attached processes have ended.
func (t *Throttle) Remove() error { return os.Remove(t.dir) }

// set writes to a file of the cgroup. It never creates one, because that would limit nothing.
func (t *Throttle) set(file, text string) error {
	f, err := os.OpenFile(filepath.Join(t.dir, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}
