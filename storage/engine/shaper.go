package engine

import (
	"sync"
	"time"
)

const (
	// shapingWindow is the least time over which a disk is judged. It spans several periods of common throttles.
	shapingWindow = 400 * time.Millisecond
	// A sync that takes minPause or longer is a pause of the disk.
	minPause = 20 * time.Millisecond
	// A disk seems throttled if a window has throttledPauses that fill a quarter of it. One long pause is no throttle.
	throttledPauses = 3
	// minShapedBytesPerSecond is the least throughput that is shaped. Below it, bytes are not what the disk lacks.
	minShapedBytesPerSecond = 2 << 20
	// Each such window lowers the rate by cutFactor. If maxCuts do not help, the pauses have another cause.
	cutFactor = 0.88
	maxCuts   = 3
	// shapingPeriod is the time after which the disk must show its limit again. So a wrong estimate does not last.
	shapingPeriod = 15 * time.Second
	// trialPeriod replaces it unless the pauses have returned right after the last period. They may be a hiccup.
	trialPeriod = 1500 * time.Millisecond
	// shapingBurst is the unused time that writers may make up for. Timers fire late.
	shapingBurst = 10 * time.Millisecond
	// maxShapingDelay bounds the wait for a turn. A sync that has waited so long takes no further turn.
	maxShapingDelay = 100 * time.Millisecond
)

// shaper keeps the writes to one disk just below its limit.
//
// A throttled disk is fast until its allowance is used up, and then pauses for all writers. The shaper turns it into a
// disk that is evenly slow. There a small write waits for a few milliseconds, and storage/group sees the delay that a
// storm causes, including that of its flushes, LSM compactions and history.
type shaper struct {
	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// bytesPerSecond is the allowed rate, or 0 for any.
	bytesPerSecond float64
	// busyUntil is when the bytes so far will have been written at that rate.
	busyUntil time.Time
	// numCuts counts the cuts in the period that ends at periodEnd.
	numCuts   int
	periodEnd time.Time
	// throughputs holds the bytes per second of the latest windows.
	throughputs [shapingPeriod / shapingWindow]float64
	window      diskWindow
}

// diskWindow sums up the syncs that have ended since a moment.
type diskWindow struct {
	began time.Time
	bytes int64
	// paused is the total time of numPauses, of which the last has ended at pausedUntil. Overlaps count once.
	numPauses   int
	paused      time.Duration
	pausedUntil time.Time
}

// reserve takes the next turn for as many of the bytes as fit into maxTurn. It returns the time until the turn's end, and
// the remaining bytes. So a sync waits for its own bytes, as on a slow disk, and not the sync after it.
func (s *shaper) reserve(now time.Time, bytes int64, maxTurn time.Duration) (delay time.Duration, left int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bytesPerSecond == 0 || now.After(s.periodEnd) {
		return 0, 0
	}
	taken := min(bytes, int64(s.bytesPerSecond*maxTurn.Seconds()))
	turn := time.Duration(float64(taken) / s.bytesPerSecond * float64(time.Second))
	delay = min(max(s.busyUntil.Sub(now), -shapingBurst)+turn, maxShapingDelay)
	s.busyUntil = now.Add(delay)
	return max(delay, 0), bytes - taken
}

// observe notes a sync that has just ended.
func (s *shaper) observe(now time.Time, bytes int64, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := &s.window
	w.bytes += bytes
	if pause := min(took, now.Sub(w.pausedUntil)); pause >= minPause {
		w.numPauses, w.paused, w.pausedUntil = w.numPauses+1, w.paused+pause, now
	}
	if length := now.Sub(w.began); length >= shapingWindow {
		s.adjustLocked(now, length)
		*w = diskWindow{began: now, pausedUntil: now}
	}
}

// adjustLocked sets the rate at the end of a window.
func (s *shaper) adjustLocked(now time.Time, length time.Duration) {
	w := &s.window
	copy(s.throughputs[1:], s.throughputs[:])
	s.throughputs[0] = float64(w.bytes) / length.Seconds()
	if w.numPauses < throttledPauses || w.paused < length/4 {
		return
	}
	if now.After(s.periodEnd) {
		limit := s.limitLocked()
		if limit < minShapedBytesPerSecond {
			return
		}
		period := trialPeriod
		if now.Sub(s.periodEnd) < trialPeriod {
			period = shapingPeriod
		}
		s.bytesPerSecond, s.numCuts, s.periodEnd = limit, 0, now.Add(period)
	}
	s.bytesPerSecond *= cutFactor
	if s.numCuts++; s.numCuts > maxCuts {
		s.bytesPerSecond = 0
	}
}

// limitLocked estimates the disk's limit. Earlier windows count too, so that a fast disk is not judged by a bad moment.
// They count in pairs, because a throttle lets a short burst pass.
func (s *shaper) limitLocked() float64 {
	limit := s.throughputs[0]
	for i, earlier := range s.throughputs[1:] {
		limit = max(limit, (s.throughputs[i]+earlier)/2)
	}
	return limit
}
