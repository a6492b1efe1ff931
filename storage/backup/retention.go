package backup

import (
	"slices"
	"time"
)

// Retention says which backups Prune keeps: each that one of the rules names, and always the newest.
type Retention struct {
	// Last keeps the newest backups, and every moment since the oldest of them.
	Last int
	// Within keeps every moment of that long a time before the newest backup, and since.
	Within time.Duration
	// Hourly, Daily and Weekly keep the last backup of that many hours, days and weeks that have one.
	Hourly, Daily, Weekly int
}

// minInterval is the time by which steady always lets a backup follow the previous one.
const minInterval = time.Hour

// steady returns the SteadyTime and the Interval of a backup that is added now.
//
// Retention reads only steady times, and never the clock. From one backup to the next they advance as
// the clock does, but never backwards, and by no more than was to be expected: by the scheduled interval,
// or without a schedule by the previous one. So a clock that jumps ages the backups no more than an
// ordinary backup does, and a time without backups does not age them at all.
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

// keeps returns the IDs of the backups to keep. An entry is true if the segments that follow the backup
// are kept too.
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
		// The backup before the window is kept too: the window's first moments need it.
		if len(c.Backups)-i > max(rule.Last, 1) && newest.Sub(c.Backups[i+1].steadyTime()) >= rule.Within {
			break
		}
		kept[m.ID], first = true, m
	}
	// The end of a line is the last moment before a disaster. It stays as long as older backups do.
	oldest := c.Backups[slices.IndexFunc(c.Backups, func(m *Manifest) bool { _, ok := kept[m.ID]; return ok })].ID
	for _, l := range c.Lines {
		if last := l.Backups[len(l.Backups)-1]; last.Line != "" && last.ID >= oldest {
			kept[last.ID] = true
		}
		// A follower may have gone on in this line while another writer added first to another one.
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
