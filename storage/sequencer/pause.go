package sequencer

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/group"
)

// Pause suspends evaluation in all groups, and returns once nothing is in flight. Another member can then become
// the sequencer without leaving any request with an unknown outcome.
//
// New requests wait until resume is called. If the epoch ends first, they fail with group.ErrNotSequencer.
// Do not call resume if Pause returns an error.
func (s *Sequencer) Pause(ctx context.Context) (resume func(), err error) {
	c := &call{ctx: ctx, done: make(chan struct{}), isPause: true}
	s.mu.Lock()
	if !s.begun {
		s.mu.Unlock()
		return nil, group.ErrNotSequencer
	}
	s.queue = append(s.queue, c)
	s.maybeStartRoundLocked()
	s.mu.Unlock()
	resume = func() { s.withdraw(c) }
	select {
	case <-c.done:
		return resume, c.err
	case <-ctx.Done():
		resume()
		return nil, ctx.Err()
	}
}
