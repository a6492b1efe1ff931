package clock

import "time"

// Clock provides the time and timers. Its methods behave like the functions of package time with
// the same names.
type Clock interface {
	Now() time.Time
	Since(t time.Time) time.Duration
	// After starts a timer that cannot be stopped. If the wait may end early, use NewTimer.
	After(d time.Duration) <-chan time.Time
	NewTimer(d time.Duration) Timer
	// NewTicker panics if d is not positive.
	NewTicker(d time.Duration) Ticker
}

// Timer fires once, on C.
type Timer interface {
	C() <-chan time.Time
	// Stop reports whether it prevented the timer from firing. After Stop returns, C delivers no stale value.
	Stop() bool
	// Reset restarts the timer and reports whether it was still running. The caller need not stop
	// or drain it first.
	Reset(d time.Duration) bool
}

// Ticker fires every period, on C. It drops ticks for a slow receiver.
type Ticker interface {
	C() <-chan time.Time
	Stop()
	// Reset starts a new period; it panics if d is not positive.
	Reset(d time.Duration)
}
