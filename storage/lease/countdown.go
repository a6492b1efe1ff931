package lease

import "time"

// countdown is the time by which leases age. It follows the clock, but stands still when [Lessor.Serving] is overdue.
// Lessor.mu guards it.
type countdown struct {
	// stopsAt is the clock's time at which the countdown stands still, as a duration since Lessor.base.
	stopsAt time.Duration
	// skipped is the total length of the standstills that have ended.
	skipped time.Duration
}

// at converts the clock's time to the countdown's.
func (c *countdown) at(elapsed time.Duration) time.Duration {
	return min(elapsed, c.stopsAt) - c.skipped
}

// Serving records that renewals can be served now. Leases then age for another [Config.MaxSilence]. Serving returns
// how long they have not aged since the last call.
func (le *Lessor) Serving() (skipped time.Duration) {
	if le.cfg.MaxSilence == 0 {
		return 0
	}
	le.mu.Lock()
	defer le.mu.Unlock()
	elapsed := le.elapsed()
	skipped = max(0, elapsed-le.countdown.stopsAt)
	le.countdown.skipped += skipped
	le.countdown.stopsAt = saturatingAdd(elapsed, le.cfg.MaxSilence)
	le.kickLocked()
	return skipped
}

// IsCounting reports whether any lease can expire on this member.
func (le *Lessor) IsCounting() bool {
	le.mu.RLock()
	defer le.mu.RUnlock()
	return le.primary && !le.paused && len(le.leases) > 0
}

func (le *Lessor) elapsed() time.Duration { return le.cfg.Clock.Since(le.base) }

// now returns the time of the countdown. All due times are such times.
// REQUIRES: le.mu is held.
func (le *Lessor) now() time.Duration { return le.countdown.at(le.elapsed()) }
