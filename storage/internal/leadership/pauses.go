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
	*node.Env
	Replicas *replica.Set
	Seq      *link.Sequencer

	// lastTick is the time of the last call of PauseDetector.tick, as a duration since node.Env.Began.
	lastTick atomic.Int64
	// doubtUntil is the time until which this member distrusts its own leadership, as a duration since node.Env.Began. It is
	// set after the process was suspended, because the member may have missed an election.
	doubtUntil atomic.Int64
}

// tick is called every TickInterval. If the call is late, tick assumes that the process was suspended.
func (p *PauseDetector) tick() {
	now := p.Clock.Since(p.Began)
	if p.isTickOverdue(now) {
		p.doubtUntil.Store(int64(now + p.ElectionTimeout()))
	}
	p.lastTick.Store(int64(now))
}

func (p *PauseDetector) isTickOverdue(now time.Duration) bool {
	last := time.Duration(p.lastTick.Load())
	return last > 0 && now-last > p.ElectionTimeout()/2
}

// MayBeDeposed reports whether this member acts as the sequencer and its process was recently suspended. If so, the
// other members may have elected a new sequencer meanwhile. The result is only a hint, which helps to avoid failed
// writes.
func (p *PauseDetector) MayBeDeposed() bool {
	if !p.Seq.IsLocal.Load() || p.Replicas.Core.IsSoleVoter() {
		return false
	}
	now := p.Clock.Since(p.Began)
	return p.isTickOverdue(now) || int64(now) < p.doubtUntil.Load()
}
