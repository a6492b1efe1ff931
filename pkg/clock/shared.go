package clock

import (
	"sync"
	"time"
)

// Shared is a Clock whose tickers share one ticker of another clock, the beat. A server has dozens of tickers, and waking
// an idle process costs more than what most of them do.
//
// A ticker fires on the first beat after its time, so it keeps its mean period. If that would distort a short period,
// the ticker is one of the other clock. Timers are never delayed.
type Shared struct {
	Clock
	beat time.Duration

	mu      sync.Mutex // guards the fields below, and those of the tickers
	tickers map[*sharedTicker]struct{}
	// origin is when the beats began. It is zero while no goroutine waits for them.
	origin time.Time
}

// NewShared returns a Shared with the given time between two beats.
func NewShared(c Clock, beat time.Duration) *Shared {
	return &Shared{Clock: c, beat: beat, tickers: map[*sharedTicker]struct{}{}}
}

// NewTicker returns a running ticker.
func (s *Shared) NewTicker(d time.Duration) Ticker {
	if d != s.beat && d < 2*s.beat {
		return s.Clock.NewTicker(d)
	}
	t := &sharedTicker{s: s, c: make(chan time.Time, 1)}
	t.Reset(d)
	return t
}

// run fires the tickers, until a beat finds none.
func (s *Shared) run(beats Ticker) {
	defer beats.Stop()
	for s.fire(<-beats.C()) {
	}
}

func (s *Shared) fire(now time.Time) (hasTickers bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := now.Sub(s.origin).Round(s.beat)
	for t := range s.tickers {
		if t.due > at {
			continue
		}
		t.due += ((at-t.due)/t.period + 1) * t.period
		select {
		case t.c <- now:
		default:
		}
	}
	if len(s.tickers) == 0 {
		s.origin = time.Time{}
	}
	return len(s.tickers) > 0
}

type sharedTicker struct {
	s      *Shared
	c      chan time.Time
	period time.Duration
	// due is the time of the next tick, since Shared.origin.
	due time.Duration
}

func (t *sharedTicker) C() <-chan time.Time { return t.c }

func (t *sharedTicker) Stop() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	delete(t.s.tickers, t)
	t.drain()
}

// Reset keeps the ticker on the beat, even if d is shorter.
func (t *sharedTicker) Reset(d time.Duration) {
	if d <= 0 {
		panic("clock: the period of a ticker must be positive")
	}
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.origin.IsZero() {
		s.origin = s.Now()
		go s.run(s.Clock.NewTicker(s.beat))
	}
	t.period = d
	t.due = s.Since(s.origin) + d
	t.drain()
	s.tickers[t] = struct{}{}
}

func (t *sharedTicker) drain() {
	select {
	case <-t.c:
	default:
	}
}
