package backup

import (
	"slices"
	"time"
)

// Retention selects the backups that Prune keeps. A backup is kept if any field selects it.
//
// Prune always keeps the newest backup, and the backup that "restore latest" would use. The two can differ, for example
// if the newest backup holds stale data.
type Retention struct {
	// Last is the number of recent backups to keep. The segments that follow these backups are kept with them.
	Last int `json:"last"`
	// Within is how long to keep backups and segments. For example, 24h allows a restore to any time in the 24 hours
	// before the newest backup.
	Within time.Duration `json:"within"`
	// Hourly is the number of recent hours whose last backup is kept. Hours without a backup do not count.
	Hourly int `json:"hourly"`
	// Daily is the same for days.
	Daily int `json:"daily"`
	// Weekly is the same for weeks.
	Weekly int `json:"weekly"`
}

// minInterval is the lower bound for nextSteadyTime's estimate of the time between backups.
const minInterval = time.Hour

// nextSteadyTime returns the timestamp that retention rules will use for a new backup ([Manifest.SteadyTime]). It also
// returns the time elapsed since the previous backup.
//
// The timestamp advances by at most expectedInterval per backup. So a clock jump or a long pause cannot make all
// earlier backups look old.
//
// If expectedInterval is 0, it is estimated from earlier backups.
func nextSteadyTime(previous *Manifest, now time.Time, expectedInterval time.Duration) (time.Time, time.Duration) {
	if previous == nil {
		return now, 0
	}
	interval := max(now.Sub(previous.Time), 0)
	if expectedInterval == 0 {
		// There is no backup schedule, so assume that the previous interval repeats.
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
				seen[period] = true
				kept[m.ID] = false
			}
		}
	}
	newest := c.Backups[len(c.Backups)-1].steadyTime()
	// windowStart is the oldest backup that rule.Last or rule.Within keeps.
	var windowStart *Manifest
	for i, m := range slices.Backward(c.Backups) {
		// Also keep one backup that is older than rule.Within. A restore to the start of the retention period needs
		// that backup as its base.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID] = true
		windowStart = m
	}
	// Keep the last backup of each [Line], because it may be the only copy of a cluster that has been replaced. Such a
	// backup expires once it is older than all the backups chosen above.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// If the line has segments inside the retention period, keep the line's last backup from before the period. A
		// restore needs that backup as the base for those segments.
		if n := len(l.Segments); l.Name != windowStart.Line && n > 0 && l.Segments[n-1].Time.After(windowStart.Point().Time) {
			for _, m := range slices.Backward(l.Backups) {
				if m.ID < windowStart.ID {
					kept[m.ID] = true
					break
				}
			}
		}
	}
	// Keep the backup that "restore latest" would use. That can be an older backup, if the newest one comes from a
	// member with outdated data.
	kept[newestEnd(c.Lines).plan.Backup.ID] = true
	return kept
}
