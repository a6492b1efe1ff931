package backup

import (
	"slices"
	"time"
)

// Retention selects the backups that Prune keeps. A backup is kept if any field selects it. The newest
// backup is always kept.
type Retention struct {
	// Last keeps this many of the newest backups, and every moment since the oldest of them.
	Last int
	// Within keeps every moment since a cutoff. The cutoff is this long before the newest backup.
	Within time.Duration
	// Hourly keeps the last backup of each hour, for this many recent hours. Hours without a backup do not count. Daily
	// and Weekly do the same for days and weeks.
	Hourly, Daily, Weekly int
}

// minInterval is the shortest interval that nextSteadyTime expects when backups follow no schedule.
const minInterval = time.Hour

// nextSteadyTime returns the SteadyTime and the Interval of a backup that is added now.
//
// Retention measures ages in steady time, and never reads the clock. So a jump of the clock or a long pause ages the
// existing backups by at most one interval.
func nextSteadyTime(previous *Manifest, now time.Time, scheduled time.Duration) (time.Time, time.Duration) {
	if previous == nil {
		return now, 0
	}
	interval := max(now.Sub(previous.Time), 0)
	if scheduled == 0 {
		// Without a schedule, expect the same interval as last time.
		scheduled = max(previous.Interval, minInterval)
	}
	// Steady time follows the clock, but never goes back, and advances by at most the expected interval.
	return previous.steadyTime().Add(min(interval, scheduled)), interval
}

// keeps returns a map with the ID of each backup to keep. The ID maps to true if the segments after that backup must be
// kept too.
func (rule Retention) keeps(c *Catalog) map[string]bool {
	kept := map[string]bool{}
	if len(c.Backups) == 0 {
		return kept
	}
	for _, p := range []struct {
		count  int
		length time.Duration
	}{{rule.Hourly, time.Hour}, {rule.Daily, 24 * time.Hour}, {rule.Weekly, 7 * 24 * time.Hour}} {
		seen := map[time.Time]bool{}
		for _, m := range slices.Backward(c.Backups) {
			if period := m.steadyTime().Truncate(p.length).UTC(); len(seen) < p.count && !seen[period] {
				seen[period], kept[m.ID] = true, false
			}
		}
	}
	newest := c.Backups[len(c.Backups)-1].steadyTime()
	// windowStart is the oldest backup that rule.Last or rule.Within keeps.
	var windowStart *Manifest
	for i, m := range slices.Backward(c.Backups) {
		// rule.Within also keeps the last backup before its period. That backup is needed to restore the start of the
		// period.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID], windowStart = true, m
	}
	// The end of a line may be the last moment before a disaster. So keep each line's last backup as long as
	// any older backup is kept.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// Even if windowStart is in another line, a follower may have added segments to l since then. Keep the backup
		// that these segments build on.
		if n := len(l.Segments); l.Name != windowStart.Line && n > 0 && l.Segments[n-1].Time.After(windowStart.Point().Time) {
			for _, m := range slices.Backward(l.Backups) {
				if m.ID < windowStart.ID {
					kept[m.ID] = true
					break
				}
			}
		}
	}
	return kept
}
