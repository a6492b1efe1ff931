package checkup

import (
	"slices"
	"time"
)

const (
	// defaultMaxAge is the age at which the last backup is overdue, if backups follow no regular schedule.
	defaultMaxAge = 25 * time.Hour
	// maxFollowGap is how long "backup follow" may go without fetching before it counts as late.
	maxFollowGap = 5 * time.Minute

	backupAdvice = `Check your backup job, or set one up with "pebbledash backup".`
)

// Rehearsal describes the trial restores of a backup repository. Both times may be zero.
type Rehearsal struct {
	// Last is the time of the last success.
	Last time.Time `json:"last,omitzero"`
	// Deadline is when the next success is overdue.
	Deadline time.Time `json:"deadline,omitzero"`
}

// maxTimestamp bounds the times that a client reports, in seconds. JSON cannot encode years after 9999.
const maxTimestamp = 1 << 37

// set takes a time from a series of rehearsalMetric.
func (r *Rehearsal) set(label string, seconds float64) {
	switch at := time.Unix(int64(seconds), 0); {
	case seconds <= 0 || seconds > maxTimestamp:
	case label == "last":
		r.Last = at
	default:
		r.Deadline = at
	}
}

// checkRehearsal returns a [Finding] if a running "backup follow" has missed its deadline for a trial restore.
func (c *Cluster) checkRehearsal(now time.Time) []Finding {
	if !c.Followed || c.Rehearsal.Deadline.IsZero() || now.Before(c.Rehearsal.Deadline) {
		return nil
	}
	return []Finding{{
		Level: Warn, Summary: "The rehearsal of a restore has failed or is overdue.",
		Advice: `Read the log of "pebbledash backup follow". If its key can only write, check the job that runs "pebbledash backup rehearse".`,
	}}
}

// checkBackups returns a [Finding] if the next backup or rehearsal is late. It also sets c.LastBackup, c.Followed and
// c.Rehearsal.
func (c *Cluster) checkBackups(now time.Time) []Finding {
	var times []time.Time
	var lastFetch time.Time
	// Backups made before knownSince may be missing from the members' health reports, because a member forgets its
	// backups when it restarts, and a removed member sends no report.
	var knownSince time.Time
	for _, m := range c.Members {
		if m.Report == nil {
			// Without m's report, we cannot tell whether m has served a recent backup. So suppress the warning about
			// overdue backups.
			knownSince = now
			continue
		}
		if t := m.Report.LastFetch; !t.IsZero() && t.Add(-m.ClockOffset).After(lastFetch) {
			lastFetch = t.Add(-m.ClockOffset)
			c.Rehearsal = m.Report.Rehearsal
		}
		for _, t := range m.Report.Backups {
			times = append(times, t.Add(-m.ClockOffset))
		}
		for _, t := range []time.Time{m.Report.Started, m.Report.LastRemoval} {
			if t = t.Add(-m.ClockOffset); t.After(knownSince) {
				knownSince = t
			}
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	if len(times) > 0 {
		c.LastBackup = times[len(times)-1]
	}
	c.Followed = now.Sub(lastFetch) <= maxFollowGap
	// A follower begins with a full backup, so one sample may find both.
	isFollowLast := !lastFetch.IsZero() && !lastFetch.Before(c.LastBackup)
	if isFollowLast {
		c.LastBackup = lastFetch
	}
	if c.LastBackup.After(knownSince) {
		knownSince = c.LastBackup
	}
	age := now.Sub(knownSince)
	maxAge := defaultMaxAge
	f := Finding{
		Level: Warn, Summary: "No member has served a backup or a snapshot for " + FormatDuration(age) + ".",
		Advice: backupAdvice,
	}
	if isFollowLast {
		maxAge = maxFollowGap
		f.Summary = "The continuous backup has fetched nothing for " + FormatDuration(age) + "."
		f.Advice = `Check that "pebbledash backup follow" runs, and read its log.`
	} else if interval := regularInterval(times); interval > 0 {
		maxAge = 2*interval + sampleInterval
		f.Summary += " Before that, there was one every " + FormatDuration(interval) + "."
	}
	if age <= maxAge {
		return c.checkRehearsal(now)
	}
	return []Finding{f}
}

// regularInterval returns the median interval between the last maxBackups backups, or 0 if they show no schedule.
func regularInterval(times []time.Time) time.Duration {
	if len(times) < maxBackups {
		return 0
	}
	var gaps []time.Duration
	for i := len(times) - maxBackups + 1; i < len(times); i++ {
		gaps = append(gaps, times[i].Sub(times[i-1]))
	}
	slices.Sort(gaps)
	shortest := gaps[0]
	median := gaps[len(gaps)/2]
	longest := gaps[len(gaps)-1]
	// Backups at very short or uneven intervals were probably made by hand. Tolerate small differences between the
	// intervals, because the recorded times are only accurate to sampleInterval.
	if shortest < 4*sampleInterval || longest-shortest > median/10+2*sampleInterval {
		return 0
	}
	return median.Round(time.Minute)
}
