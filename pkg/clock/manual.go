package clock

import (
	"sync"
	"time"
)

// Manual is a clock that stands still until a test moves it. To wake a goroutine, first wait until it sleeps:
//
//	c.WaitForTimers(1)
//	c.Advance(5 * time.Second)
type Manual struct {
	// mu guards the fields below, and the fields of every [alarm]. Never block or take another lock while holding mu.
	mu  sync.Mutex
	now time.Time
	// alarms holds the running timers and tickers. It is unordered, because tests have only a few.
	alarms map[*alarm]struct{}
	// seq numbers the alarms as they are started. It breaks ties between equal due times.
	seq uint64
	// changed is closed and replaced whenever a timer or ticker starts. This wakes WaitForTimers.
	changed chan struct{}
}

var _ Clock = (*Manual)(nil)

// NewManual returns a clock that is set to the given time.
func NewManual(start time.Time) *Manual {
	return &Manual{
		now:     start,
		alarms:  map[*alarm]struct{}{},
		changed: make(chan struct{}),
	}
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

// NewTimer returns a running timer. If d is not positive, it fires at once, as in package time.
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
	for next := m.nextLocked(end); next != nil; next = m.nextLocked(end) {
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
	for {
		m.mu.Lock()
		enough, changed := len(m.alarms) >= n, m.changed
		m.mu.Unlock()
		if enough {
			return
		}
		<-changed
	}
}

// nextLocked returns the earliest alarm that is due at or before the given time, or nil.
func (m *Manual) nextLocked(end time.Time) *alarm {
	var first *alarm
	for a := range m.alarms {
		if a.due.After(end) {
			continue
		}
		if first == nil || a.due.Before(first.due) || a.due.Equal(first.due) && a.seq < first.seq {
			first = a
		}
	}
	return first
}

func (m *Manual) fireLocked(a *alarm) {
	select {
	case a.c <- m.now:
	default: // drop the tick for a slow receiver
	}
	if a.period > 0 {
		m.startLocked(a, a.period)
	} else {
		delete(m.alarms, a)
	}
}

func (m *Manual) startLocked(a *alarm, d time.Duration) {
	m.seq++
	a.seq, a.due = m.seq, m.now.Add(d)
	m.alarms[a] = struct{}{}
	close(m.changed)
	m.changed = make(chan struct{})
}

// alarm is the common part of a Manual's timers and tickers.
type alarm struct {
	m *Manual
	// c has a buffer of one. m.mu must be held to send on it.
	c      chan time.Time
	due    time.Time
	seq    uint64
	period time.Duration // a ticker's interval, or 0 for a one-shot timer
}

// C returns the channel on which the alarm fires.
func (a *alarm) C() <-chan time.Time { return a.c }

// stopLocked stops the alarm and drains its channel, to match the behavior of [time.Timer.Stop].
func (a *alarm) stopLocked() bool {
	_, running := a.m.alarms[a]
	delete(a.m.alarms, a)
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
