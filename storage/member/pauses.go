package member

import (
	"sync/atomic"
	"time"
)

// pauses notices that the process was suspended, as in a paused virtual machine.
type pauses struct {
	*env
	backend *backend
	seq     *sequencerLink

	// ticked is the time of the last tick, and doubtUntil an election timeout after the last pause. Both are
	// durations since the member began.
	ticked, doubtUntil atomic.Int64
}

// tick records a tick, and notices if it is late.
func (p *pauses) tick() {
	now := p.cfg.Clock.Since(p.began)
	if p.isTickOverdue(now) {
		p.doubtUntil.Store(int64(now + p.cfg.electionTimeout()))
	}
	p.ticked.Store(int64(now))
}

func (p *pauses) isTickOverdue(now time.Duration) bool {
	last := time.Duration(p.ticked.Load())
	return last > 0 && now-last > p.cfg.electionTimeout()/2
}

// mayBeDeposed reports whether this member is the sequencer, and has just been paused for so long that
// there may be another. Writes that arrived during the pause would all fail if it evaluated them, so it
// confirms its epoch first. Safety does not depend on this.
func (p *pauses) mayBeDeposed() bool {
	if !p.seq.isLocal.Load() || p.backend.core.Sole() {
		return false
	}
	now := p.cfg.Clock.Since(p.began)
	return p.isTickOverdue(now) || int64(now) < p.doubtUntil.Load()
}
