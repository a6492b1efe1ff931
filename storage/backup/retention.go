package backup

import (
	"slices"
	"time"
)

// Retention selects the backups that Prune keeps. A backup is kept if any field selects it. Prune always keeps the
// newest backup, and the backup that "restore latest" would use.
type Retention struct {
	// Last is the number of recent backups to keep. Every point since the oldest of them stays restorable.
	Last int
	// Within keeps the backups and segments of a recent period. For example, 24h allows a restore to any time in the 24
	// hours before the newest backup.
	Within time.Duration
	// Hourly keeps the last backup of each hour, for this many recent hours. Hours without a backup do not count. Daily
	// and Weekly do the same for days and weeks.
	Hourly, Daily, Weekly int
}

// minInterval applies to backups that follow no schedule. If two backups are at most this far apart, nextSteadyTime
// trusts the clock. A longer gap may be treated as a clock jump.
const minInterval = time.Hour

// nextSteadyTime returns the timestamp that retention rules will use for a new backup ([Manifest.SteadyTime]). It also
// returns the time elapsed since the previous backup.
//
// The timestamp is at most one backup interval later than the previous backup's. This cap keeps a clock jump or a long
// pause from expiring all backups at once.
//
// expectedInterval is the scheduled backup interval. If it is 0, the interval is estimated from earlier backups.
func nextSteadyTime(previous *Manifest, now time.Time, expectedInterval time.Duration) (time.Time, time.Duration) {
	if previous == nil {
		return now, 0
	}
	interval := max(now.Sub(previous.Time), 0)
	if expectedInterval == 0 {
		// There is no backup schedule, so expect the same interval as between the two previous backups.
		expectedInterval = max(previous.Interval, minInterval)
	}
	return previous.steadyTime().Add(min(interval, expectedInterval)), interval
}

// keeps returns the IDs of the backups to keep. An ID maps to true if the segments after that backup must stay too.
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
		// Also keep one backup that is older than rule.Within. It is needed to restore the start of that period.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID], windowStart = true, m
	}
	// Also keep the last backup of each line, because it may be the only copy of a cluster that no longer exists. Such
	// a backup expires once it is older than every backup kept so far.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// Every moment since the backup windowStart must stay restorable, in all lines. If l has segments in that
		// period, they need a backup to start from. So keep l's last backup from before windowStart.
		if n := len(l.Segments); l.Name != windowStart.Line && n > 0 && l.Segments[n-1].Time.After(windowStart.Point().Time) {
			for _, m := range slices.Backward(l.Backups) {
				if m.ID < windowStart.ID {
					kept[m.ID] = true
					break
				}
			}
		}
	}
	// Keep the backup that "restore latest" would use. This can be an earlier backup, if the newest backup was taken
	// from a member with outdated data.
	kept[newestEnd(c.Lines).plan.Backup.ID] = true
	return kept
}
