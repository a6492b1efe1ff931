package checkup

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
)

const (
	// diskInterval is how often Run checks the free space.
	diskInterval = time.Second
	// repeatInterval is how often a warning is logged again if the shortage of disk space gets no worse.
	repeatInterval = time.Hour
)

// diskLevel rates the free space. Like the monitoring alerts, it warns below 15%, except on very small or very large
// volumes.
func diskLevel(left, total uint64) Level {
	// The thresholds are 3% and 15% of the volume, each with a minimum and a maximum in bytes. A plain percentage would
	// warn too late on a small volume, and too early on a large one.
	switch {
	case total == 0:
		return Good
	case left < min(max(total/100*3, 96<<20), 1<<30):
		return Bad
	case left < min(max(total/100*15, 256<<20), 16<<30):
		return Warn
	}
	return Good
}

func diskFindings(left, total uint64) []Finding {
	level := diskLevel(left, total)
	state := "filling up"
	if level == Good {
		return nil
	}
	if level == Bad {
		state = "nearly full"
	}
	return []Finding{{
		Level: level, Topic: TopicDisk,
		Summary: fmt.Sprintf("The disk is %s: %s of %s are left.", state, bytesize.Binary(left), bytesize.Binary(total)),
		Advice: "The member stops when it cannot write. Enlarge the volume of --data-dir, delete other files on it, " +
			"or lower --history-max-bytes. Do not delete files in the data directory.",
	}}
}

// diskLog logs a warning when the free space gets low. It repeats the warning each time the free space halves, and
// once an hour.
type diskLog struct {
	logger *slog.Logger
	// These fields describe the last warning. level is reset to [Good] once there is enough space again.
	level Level
	left  uint64
	at    time.Time
}

func (d *diskLog) maybeWarn(ctx context.Context, now time.Time, left, total uint64) {
	level := diskLevel(left, total)
	if level == Good {
		// Clear the warning only once the free space is about 10% above the threshold, so that it does not flap.
		if d.level != Good && total > 0 && diskLevel(left-left/10, total) == Good {
			d.logger.InfoContext(ctx, "the disk has enough free space again", "free_bytes", left, "total_bytes", total)
			d.level = Good
		}
		return
	}
	isWorse := d.level == Good || (d.level == Warn && level == Bad) || left < d.left/2
	if !isWorse && now.Sub(d.at) < repeatInterval {
		return
	}
	d.level = level
	d.left = left
	d.at = now
	severity := slog.LevelWarn
	if level == Bad {
		severity = slog.LevelError
	}
	d.logger.Log(ctx, severity, "the disk of --data-dir is filling up; enlarge it or free space, or the member will stop",
		"free_bytes", left, "total_bytes", total, "free_percent", left*100/total)
}
