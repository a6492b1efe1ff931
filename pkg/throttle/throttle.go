package throttle

import (
	"sync"
	"time"
)

// minInterval is the minimum time between two log lines.
const minInterval = time.Second

// Throttle limits the rate of a log message. Its zero value is ready to use, and its methods may be
// called concurrently.
type Throttle struct {
	// mu guards the fields below. No other lock is taken while it is held.
	mu      sync.Mutex
	last    time.Time
	skipped int
}

// Allow reports whether a line may be logged now. If so, it also returns the number of lines that were suppressed since
// the last logged line.
func (t *Throttle) Allow(now time.Time) (skipped int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.last.IsZero() && now.Sub(t.last) < minInterval {
		t.skipped++
		return 0, false
	}
	skipped = t.skipped
	t.last = now
	t.skipped = 0
	return skipped, true
}
