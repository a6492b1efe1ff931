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
	// Within keeps every moment that is at most this much older than the newest backup, including all moments after
	// that backup.
	Within time.Duration
	// Hourly, Daily and Weekly are numbers of recent hours, days and weeks. The last backup of each such period is
	// kept. Periods without a backup do not count.
	Hourly, Daily, Weekly int
}

// minInterval is the minimum interval that the function steady expects between two unscheduled backups.
const minInterval = time.Hour

// steady returns the SteadyTime and the Interval of a backup that is added now.
//
// Retention reads only steady times, and never the clock. From one backup to the next, steady time advances with the
// clock, but never backwards, and by at most the expected interval. The expected interval is that of the schedule or,
// without a schedule, the Interval of the previous backup. So neither a jump of the clock nor a long pause ages the
// existing backups by more than one interval.
func steady(previous *Manifest, now time.Time, scheduled time.Duration) (time.Time, time.Duration) {
	if previous == nil {
		return now, 0
	}
	interval := max(now.Sub(previous.Time), 0)
	if scheduled == 0 {
		scheduled = max(previous.Interval, minInterval)
	}
	return previous.steadyTime().Add(min(interval, scheduled)), interval
}

// keeps returns the IDs of the backups to keep, as the keys of a map. The value is true if the segments that
// follow the backup are kept too.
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
	var first *Manifest
	for i, m := range slices.Backward(c.Backups) {
		// Also keep the last backup before the period of rule.Within, because the period's first moments are
		// restored from it.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID], first = true, m
	}
	// The end of a line may be the last moment before a disaster. So keep each line's last backup as long as
	// any older backup is kept.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// The variable first is the oldest backup that rule.Last or rule.Within keeps. Another writer may have added
		// that backup to a different line while a follower continued line l. In that case, keep the backup on which
		// the follower's segments are based.
		if n := len(l.Segments); l.Name != first.Line && n > 0 && l.Segments[n-1].Time.After(first.Point().Time) {
			for _, m := range slices.Backward(l.Backups) {
				if m.ID < first.ID {
					kept[m.ID] = true
					break
				}
			}
		}
	}
	return kept
}
