package member

import (
	"sync/atomic"
	"time"
)

// pauses detects that the process was suspended, for example in a paused virtual machine.
type pauses struct {
	*env
	backend *backend
	seq     *sequencerLink

	// ticked is the time of the last tick. doubtUntil is one election timeout after the process was last paused.
	// Both are durations since env.began.
	ticked, doubtUntil atomic.Int64
}

// tick records a tick. A late tick counts as a pause.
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

// mayBeDeposed reports whether this member is the sequencer, but was just paused for so long that another member may
// have replaced it. If so, the member confirms its epoch before it evaluates writes, because a deposed sequencer would
// fail all writes that arrived during the pause. Safety does not depend on this check.
func (p *pauses) mayBeDeposed() bool {
	if !p.seq.isLocal.Load() || p.backend.core.Sole() {
		return false
	}
	now := p.cfg.Clock.Since(p.began)
	return p.isTickOverdue(now) || int64(now) < p.doubtUntil.Load()
}
