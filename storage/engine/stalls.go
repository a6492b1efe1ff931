package engine

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Stalls records the write stalls and slow disk operations of a database. See Config.Stalls.
type Stalls struct {
	count, slow atomic.Int64

	mu sync.Mutex // guards the fields below
	// endedDuration is the total duration of the stalls that have ended.
	endedDuration time.Duration
	// current is a function that measures the ongoing stall, or nil if there is no stall.
	current func() time.Duration
}

func (s *Stalls) begin(clk clock.Clock) {
	if s == nil {
		return
	}
	s.count.Add(1)
	start := clk.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		s.current = func() time.Duration { return clk.Since(start) }
	}
}

func (s *Stalls) end() {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil {
		s.endedDuration, s.current = s.endedDuration+s.current(), nil
	}
}

// total returns the duration of all stalls. It includes the current one, because that stall might never end.
func (s *Stalls) total() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		return s.endedDuration
	}
	return s.endedDuration + s.current()
}

// SlowDisk counts a slow file operation.
func (s *Stalls) SlowDisk() {
	if s != nil {
		s.slow.Add(1)
	}
}
