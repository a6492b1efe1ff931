package history

import (
	"errors"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A retention counts only the time that the member has seen pass. Otherwise one start with a wrong clock, or a look at a copy
// that was set aside last week, would delete the whole history.

const (
	// minSkip is the shortest stop or jump of the clock that is left out of a retention.
	minSkip = time.Minute
	// maxSkips limits the skips that are remembered. The oldest two are joined to make room.
	maxSkips = 64
	// clockNoteInterval is how often the file CLOCK is written. After a crash, up to that much seen time counts as skipped.
	clockNoteInterval = 5 * time.Minute
)

// A skip is a period that the member has not seen: it was stopped or paused, or its clock jumped forward.
type skip struct {
	End    time.Time     `json:"end"`
	Length time.Duration `json:"nanoseconds"`
}

// seenTime is a reading of the clock, with the skips before it, oldest first. It is immutable.
type seenTime struct {
	Now   time.Time `json:"now"`
	Skips []skip    `json:"skips,omitempty"`
}

// ago returns the time since which the member has seen d pass.
func (s seenTime) ago(d time.Duration) time.Time {
	t := s.Now.Round(0).Add(-d)
	for _, one := range slices.Backward(s.Skips) {
		if one.End.After(t) {
			t = t.Add(-one.Length)
		}
	}
	return t
}

// advance returns the reading at now, given that the member has seen only the duration elapsed since s.
func (s seenTime) advance(now time.Time, elapsed time.Duration) seenTime {
	wall := now.Round(0) // This drops the monotonic reading, which does not jump.
	skips := s.Skips
	// A clock that is set back takes its jump back.
	for n := len(skips); n > 0 && skips[n-1].End.After(wall); n = len(skips) {
		rest := skip{End: wall, Length: skips[n-1].Length - skips[n-1].End.Sub(wall)}
		skips = slices.Clip(skips[:n-1])
		if rest.Length > 0 {
			skips = append(skips, rest)
		}
	}
	if length := wall.Sub(s.Now.Round(0)) - elapsed; length >= minSkip {
		skips = append(slices.Clone(skips), skip{End: wall, Length: length})
		if len(skips) > maxSkips {
			skips[1].Length += skips[0].Length
			skips = skips[1:]
		}
	}
	return seenTime{Now: now, Skips: skips}
}

// watchedClock detects the jumps of a clock.
type watchedClock struct {
	clock clock.Clock
	// isPaused is Config.IsPaused.
	isPaused func() bool

	mu   sync.Mutex // guards the fields below. No other lock is taken while it is held
	last seenTime
	// wasPaused is set if the last reading fell into a pause.
	wasPaused bool
}

// read returns the time. During a pause the clock stands still, and afterwards the pause is a skip.
func (c *watchedClock) read() seenTime {
	isPaused := c.isPaused != nil && c.isPaused()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch now := c.clock.Now(); {
	case isPaused:
	case c.wasPaused:
		c.last = c.last.advance(now, 0)
	default:
		c.last = c.last.advance(now, c.clock.Since(c.last.Now))
	}
	c.wasPaused = isPaused
	return c.last
}

// Ago returns the time since which the member has seen d pass. Stops and forward jumps of the clock do not count.
func (st *Store) Ago(d time.Duration) time.Time { return st.clock.read().ago(d) }

// loadClock notes the time for which the history was closed.
//
// REQUIRES: st.cachedSlots is loaded, and st is not yet in use.
func (st *Store) loadClock() {
	var before seenTime
	if err := st.cfg.readNote(clockName, &before); err != nil {
		before = seenTime{}
		if !errors.Is(err, fs.ErrNotExist) {
			st.cfg.Logger.Warn("cannot tell when the history was last open; assuming the time of its newest version", "error", err)
		}
	}
	if n := len(st.cachedSlots); n > 0 {
		before.Now = slices.MaxFunc([]time.Time{before.Now, (st.cachedSlots[n-1] + 1).begin()}, time.Time.Compare)
	}
	if !before.Now.IsZero() {
		st.clock.last = before.advance(st.cfg.Clock.Now(), 0)
	}
}

// saveClock writes the file CLOCK. After a failure, versions merely stay longer.
//
// REQUIRES: st.trimMu is held, or st is not in use.
func (st *Store) saveClock() {
	seen := st.clock.read()
	st.clockSavedAt = seen.Now
	if err := st.cfg.writeNote(clockName, seen); err != nil {
		st.cfg.Logger.Warn("cannot note the time in the history's directory; old versions may stay longer after a restart", "error", err)
	}
}
