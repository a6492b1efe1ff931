package backup

import (
	"slices"
	"time"
)

// Retention selects the backups that Prune keeps. A backup is kept if any field selects it. Prune always keeps the
// newest backup, and the backup that "restore latest" would use.
type Retention struct {
	// Last is the number of recent backups to keep. Prune also keeps the data needed to restore to any point after the
	// oldest of them.
	Last int
	// Within is the length of the period in which every point in time must stay restorable. The period ends at the
	// newest backup.
	Within time.Duration
	// Hourly is the number of hours for which Prune keeps one backup, the last of the hour. Prune chooses the most
	// recent hours that have a backup. Daily and Weekly do the same for days and weeks.
	Hourly, Daily, Weekly int
}

// minInterval is the shortest time that nextSteadyTime expects between two unscheduled backups.
const minInterval = time.Hour

// nextSteadyTime returns the steady time of a backup that is added now, and the time since the previous backup.
//
// If retention measured ages by the wall clock, a clock jump or a long pause could expire all backups at once. So it
// measures them in steady time, which advances by at most expectedInterval per backup. Pass 0 as expectedInterval if
// backups follow no schedule.
func nextSteadyTime(previous *Manifest, now time.Time, expectedInterval time.Duration) (time.Time, time.Duration) {
	if previous == nil {
		return now, 0
	}
	interval := max(now.Sub(previous.Time), 0)
	if expectedInterval == 0 {
		// There is no backup schedule, so expect the same interval as between the two previous backups.
		expectedInterval = max(previous.Interval, minInterval)
	}
	// Steady time never goes back, even if the clock does, because interval is never negative.
	return previous.steadyTime().Add(min(interval, expectedInterval)), interval
}

// keeps returns a map whose keys are the IDs of all backups to keep. A value is true if the [Segment] files after that
// backup must be kept too.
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
		// Stop at the first backup that neither rule.Last nor rule.Within needs. For rule.Within, test the age of the
		// next newer backup instead of m's age. For example, restoring any point in the last 24 hours needs one backup
		// that is at least 24 hours old.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID], windowStart = true, m
	}
	// Keep the last backup of each [Line]: it may be the final copy of a cluster that was lost. But let that backup
	// expire once it is older than all the backups chosen above.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// Every change since the backup windowStart must stay restorable. Another [Line] may have such changes too, and
		// they can be applied only to a backup of that line. So keep that line's last backup before windowStart.
		if n := len(l.Segments); l.Name != windowStart.Line && n > 0 && l.Segments[n-1].Time.After(windowStart.Point().Time) {
			for _, m := range slices.Backward(l.Backups) {
				if m.ID < windowStart.ID {
					kept[m.ID] = true
					break
				}
			}
		}
	}
	// Keep the backup that "restore latest" would use. It is not always the most recent backup, which may hold stale
	// data from a lagging member.
	kept[newestEnd(c.Lines).plan.Backup.ID] = true
	return kept
}
