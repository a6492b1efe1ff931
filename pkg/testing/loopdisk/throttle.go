//go:build linux

package loopdisk

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/testing/cgroup"
)

// Throttle is a cgroup that limits the writes of its processes. Each device has its own limits.
type Throttle struct{ *cgroup.Group }

// NewThrottle creates a cgroup whose name begins with prefix.
func NewThrottle(prefix string) (*Throttle, error) {
	g, err := cgroup.New("blkio", prefix)
	if err != nil {
		return nil, fmt.Errorf("cannot limit the disks: %w", err)
	}
	return &Throttle{g}, nil
}

// Limit sets the bytes and the writes that a device takes in a second. 0 means no limit.
func (t *Throttle) Limit(device string, bytes, writes int) error {
	for unit, n := range map[string]int{"bps": bytes, "iops": writes} {
		file := "io.max"
		value := fmt.Sprintf("w%s=%d", unit, n)
		if t.IsV1 {
			file = "blkio.throttle.write_" + unit + "_device"
			value = strconv.Itoa(n)
		} else if n == 0 {
			value = "w" + unit + "=max"
		}
		if err := t.Set(file, device+" "+value); err != nil {
			return fmt.Errorf("cannot limit the disk; with cgroup v2, add +io to /sys/fs/cgroup/cgroup.subtree_control: %w", err)
		}
	}
	return nil
}

// WrittenBytes returns the bytes that the attached processes have submitted to a device. It needs cgroup v1.
func (t *Throttle) WrittenBytes(device string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(t.Dir, "blkio.throttle.io_service_bytes"))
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
