//go:build linux

package crowds

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
)

const (
	// diskBytes is the size of a disk. Only the blocks in use take memory.
	diskBytes = 6 << 30
	// hungBytesPerSecond lets no block through within a draw. 0 would mean no limit.
	hungBytesPerSecond = 2
)

// A disk is a mounted loop device.
type disk struct {
	plan     diskPlan
	folder   string
	device   string // major:minor
	throttle *loopdisk.Throttle

	// slowedAt is the time at which slowDown has applied the limit.
	slowedAt time.Time
	// earlierBytes counts the member's writes before slowedAt.
	earlierBytes int64
	// writtenBytes counts the member's writes from slowedAt until checkLimited.
	writtenBytes int64
}

// mountDisk mounts a disk without limits on a new folder. The caller must unmount it.
func mountDisk(folder string, plan diskPlan, throttle *loopdisk.Throttle) (*disk, error) {
	device, err := loopdisk.Mount(folder, diskBytes)
	if err != nil {
		return nil, err
	}
	d := &disk{plan: plan, folder: folder, device: device, throttle: throttle}
	if err := loopdisk.DiscardFreedBlocks(folder); err != nil {
		return nil, errors.Join(err, d.unmount())
	}
	return d, nil
}

func (d *disk) unmount() error { return unix.Unmount(d.folder, unix.MNT_DETACH) }

// slowDown writes all dirty pages, and then applies the planned speed.
func (d *disk) slowDown() error {
	folder, err := os.Open(d.folder)
	if err != nil {
		return err
	}
	defer folder.Close()
	if err := unix.Syncfs(int(folder.Fd())); err != nil {
		return err
	}
	if d.earlierBytes, err = d.throttle.WrittenBytes(d.device); err != nil {
		return err
	}
	d.slowedAt = wall.Now()
	return d.limit(d.plan.megabytesPerSecond * 1e6)
}

// checkLimited returns an error if the member has written more than the disk's speed allows.
func (d *disk) checkLimited() error {
	// The kernel also counts the writes that still wait for the disk.
	const maxWaitingBytes = 200e6
	total, err := d.throttle.WrittenBytes(d.device)
	if err != nil {
		return err
	}
	d.writtenBytes = total - d.earlierBytes
	allowedBytes := float64(d.plan.megabytesPerSecond) * 1e6 * wall.Since(d.slowedAt).Seconds()
	if allowedBytes > 0 && float64(d.writtenBytes) > allowedBytes+maxWaitingBytes {
		return fmt.Errorf("the limit of the disk %s was not in force: it has taken %d bytes instead of %.0f", d.folder, d.writtenBytes, allowedBytes)
	}
	return nil
}

// limit sets the bytes that the disk takes in a second. 0 means no limit.
func (d *disk) limit(bytesPerSecond int) error { return d.throttle.Limit(d.device, bytesPerSecond, 0) }

// hang makes the disk hang at the planned time, counted from now. It returns when the disk works again.
func (d *disk) hang(ctx context.Context) error {
	if d.plan.hangDuration == 0 || !sleep(ctx, d.plan.hangFrom) {
		return nil
	}
	if err := d.limit(hungBytesPerSecond); err != nil {
		return err
	}
	sleep(ctx, d.plan.hangDuration)
	return d.limit(d.plan.megabytesPerSecond * 1e6)
}
