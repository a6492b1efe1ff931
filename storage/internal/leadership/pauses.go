package leadership

import (
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// PauseDetector detects that the process was suspended, for example in a paused virtual machine.
type PauseDetector struct {
	env      *node.Env
	replicas *replica.Set
	seq      *link.Sequencer

	// lastTick is the uptime at the last call of PauseDetector.tick.
	lastTick atomic.Int64
	// doubtUntil is the uptime until which this member distrusts its own leadership. It is set after the process was
	// suspended, because the member may have missed an election.
	doubtUntil atomic.Int64
}

// NewPauseDetector returns a PauseDetector. It works once a [Placer] gives it ticks.
func NewPauseDetector(env *node.Env, replicas *replica.Set, seq *link.Sequencer) *PauseDetector {
	return &PauseDetector{env: env, replicas: replicas, seq: seq}
}

// tick is called every TickInterval. If the call is late, tick assumes that the process was suspended.
func (p *PauseDetector) tick() {
	now := p.env.Uptime()
	if p.isTickOverdue(now) {
		p.doubtUntil.Store(int64(now + p.env.ElectionTimeout()))
	}
	p.lastTick.Store(int64(now))
}

func (p *PauseDetector) isTickOverdue(now time.Duration) bool {
	last := time.Duration(p.lastTick.Load())
	return last > 0 && now-last > p.env.ElectionTimeout()/2
}

// MayBeDeposed reports whether this member acts as the sequencer and its process was recently suspended. If so, the
// other members may have elected a new sequencer meanwhile. The result is only a hint, which helps to avoid failed
// writes.
func (p *PauseDetector) MayBeDeposed() bool {
	if !p.seq.IsLocal() || p.replicas.Core.IsSoleVoter() {
		return false
	}
	now := p.env.Uptime()
	return p.isTickOverdue(now) || int64(now) < p.doubtUntil.Load()
}
