package member

import (
	"sync/atomic"
	"time"
)

// pauseDetector detects that the process was suspended, for example in a paused virtual machine.
type pauseDetector struct {
	*env
	backend *backend
	seq     *sequencerLink

	// lastTick is the time of the last call of pauseDetector.tick, as a duration since env.began.
	lastTick atomic.Int64
	// doubtUntil is the time until which this member distrusts its own leadership, as a duration since env.began. It is
	// set after the process was suspended, because the member may have missed an election.
	doubtUntil atomic.Int64
}

// tick is called every Config.TickInterval. If the call is late, tick assumes that the process was suspended.
func (p *pauseDetector) tick() {
	now := p.cfg.Clock.Since(p.began)
	if p.isTickOverdue(now) {
		p.doubtUntil.Store(int64(now + p.cfg.electionTimeout()))
	}
	p.lastTick.Store(int64(now))
}

func (p *pauseDetector) isTickOverdue(now time.Duration) bool {
	last := time.Duration(p.lastTick.Load())
	return last > 0 && now-last > p.cfg.electionTimeout()/2
}

// mayBeDeposed reports whether this member acts as the sequencer and its process was recently suspended. If so, the
// other members may have elected a new sequencer meanwhile. The result is only a hint, which helps to avoid failed
// writes.
func (p *pauseDetector) mayBeDeposed() bool {
	if !p.seq.isLocal.Load() || p.backend.core.IsSoleVoter() {
		return false
	}
	now := p.cfg.Clock.Since(p.began)
	return p.isTickOverdue(now) || int64(now) < p.doubtUntil.Load()
}
