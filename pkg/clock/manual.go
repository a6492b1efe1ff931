package clock

import (
	"slices"
	"sync"
	"time"
)

// Manual is a clock that stands still until a test moves it. To wake a goroutine, the test must wait for the
// goroutine's timer to start, and then advance the clock:
//
//	c.WaitForTimers(1)
//	c.Advance(5 * time.Second)
type Manual struct {
	// mu guards the fields below, and the fields of every [alarm]. Never block or take another lock while holding mu.
	mu  sync.Mutex
	now time.Time
	// alarms holds the running timers and tickers, in the order in which they were started.
	alarms []*alarm
	// started is signaled whenever a timer or ticker starts. This wakes WaitForTimers.
	started sync.Cond
}

var _ Clock = (*Manual)(nil)

// NewManual returns a clock that is set to the given time.
func NewManual(start time.Time) *Manual {
	m := &Manual{now: start}
	m.started.L = &m.mu
	return m
}

// Now returns the clock's current time.
func (m *Manual) Now() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.now
}

// Since returns the time that has passed on the clock since t.
func (m *Manual) Since(t time.Time) time.Duration { return m.Now().Sub(t) }

// After returns a channel that receives the time once d has passed.
func (m *Manual) After(d time.Duration) <-chan time.Time { return m.NewTimer(d).C() }

// NewTimer returns a running timer. If d is not positive, the timer fires at once, as in package time.
func (m *Manual) NewTimer(d time.Duration) Timer {
	t := manualTimer{&alarm{m: m, c: make(chan time.Time, 1)}}
	t.Reset(d)
	return t
}

// NewTicker returns a running ticker.
func (m *Manual) NewTicker(d time.Duration) Ticker {
	t := manualTicker{&alarm{m: m, c: make(chan time.Time, 1)}}
	t.Reset(d)
	return t
}

// Advance moves the clock forward by d, and fires the timers that fall due, in order. Each timer delivers its own due
// time. Advance does not wait for receivers.
func (m *Manual) Advance(d time.Duration) {
	if d < 0 {
		panic("clock: cannot advance by a negative duration")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	end := m.now.Add(d)
	for len(m.alarms) > 0 {
		next := slices.MinFunc(m.alarms, func(a, b *alarm) int { return a.due.Compare(b.due) })
		if next.due.After(end) {
			break
		}
		m.now = next.due
		m.fireLocked(next)
	}
	m.now = end
}

// Timers returns how many timers and tickers are running.
func (m *Manual) Timers() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.alarms)
}

// WaitForTimers blocks until at least n timers and tickers are running. A pending call of After counts as a timer.
func (m *Manual) WaitForTimers(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.alarms) < n {
		m.started.Wait()
	}
}

func (m *Manual) fireLocked(a *alarm) {
	select {
	case a.c <- m.now:
	default: // the receiver is slow, so drop the tick
	}
	m.removeLocked(a)
	if a.period > 0 {
		m.startLocked(a, a.period)
	}
}

func (m *Manual) startLocked(a *alarm, d time.Duration) {
	a.due = m.now.Add(d)
	m.alarms = append(m.alarms, a)
	m.started.Broadcast()
}

func (m *Manual) removeLocked(a *alarm) {
	m.alarms = slices.DeleteFunc(m.alarms, func(other *alarm) bool { return other == a })
}

// alarm is the common part of a Manual's timers and tickers.
type alarm struct {
	m *Manual
	// c has a buffer of one. A sender must hold m.mu.
	c      chan time.Time
	due    time.Time
	period time.Duration // a ticker's interval, or 0 for a one-shot timer
}

// C returns the channel on which the alarm fires.
func (a *alarm) C() <-chan time.Time { return a.c }

// stopLocked stops the alarm and drains its channel, to match the behavior of [time.Timer.Stop].
func (a *alarm) stopLocked() bool {
	running := slices.Contains(a.m.alarms, a)
	a.m.removeLocked(a)
	select {
	case <-a.c:
		return true
	default:
		return running
	}
}

type manualTimer struct{ *alarm }

func (t manualTimer) Stop() bool {
	t.m.mu.Lock()
	defer t.m.mu.Unlock()
	return t.stopLocked()
}

func (t manualTimer) Reset(d time.Duration) bool {
	t.m.mu.Lock()
	defer t.m.mu.Unlock()
	running := t.stopLocked()
	t.m.startLocked(t.alarm, max(d, 0))
	if d <= 0 {
		t.m.fireLocked(t.alarm)
	}
	return running
}

type manualTicker struct{ *alarm }

func (t manualTicker) Stop() {
	t.m.mu.Lock()
	defer t.m.mu.Unlock()
	t.stopLocked()
}

func (t manualTicker) Reset(d time.Duration) {
	if d <= 0 {
		panic("clock: a ticker's period is not positive")
	}
	t.m.mu.Lock()
	defer t.m.mu.Unlock()
	t.stopLocked()
	t.period = d
	t.m.startLocked(t.alarm, d)
}
