package member

import (
	"sync/atomic"
	"time"
)

// pauses notices that the process has stood still, as in a paused virtual machine. The fields are
// durations since the member began.
type pauses struct {
	// ticked is the time of the last tick, and doubtUntil an election timeout after the last pause.
	ticked, doubtUntil atomic.Int64
}

// lookForPause is called at each tick.
func (m *Member) lookForPause() {
	now := m.cfg.Clock.Since(m.times.began)
	if m.isTickOverdue(now) {
		m.pauses.doubtUntil.Store(int64(now + m.cfg.electionTimeout()))
	}
	m.pauses.ticked.Store(int64(now))
}

func (m *Member) isTickOverdue(now time.Duration) bool {
	last := time.Duration(m.pauses.ticked.Load())
	return last > 0 && now-last > m.cfg.electionTimeout()/2
}

// mayBeDeposed reports whether this member is the sequencer, and has just been paused for so long that
// there may be another. The writes that came during the pause would all fail if it evaluated them, so
// it confirms its epoch first. Safety does not depend on this.
func (m *Member) mayBeDeposed() bool {
	if !m.isSequencer.Load() || m.core.Sole() {
		return false
	}
	now := m.cfg.Clock.Since(m.times.began)
	return m.isTickOverdue(now) || int64(now) < m.pauses.doubtUntil.Load()
}
