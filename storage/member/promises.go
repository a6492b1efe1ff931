package member

import (
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// promises sends each [revline.Promise] from the sequencer to the other members (docs/protocol.md, section 4). The
// newest promise also tells a member how far it lags.
type promises struct {
	*env
	backend *backend
	network *network

	// newest is the most recent [revline.Promise] received from the sequencer, or nil if none has arrived.
	newest atomic.Pointer[revline.Promise]
}

// send sends the current promise to the other members.
func (ps *promises) send() {
	r := ps.backend.core.Replicas()
	if ps.network.peers == nil || r.Alone() {
		return
	}
	p, ok := ps.backend.line.Promise()
	if !ok {
		return
	}
	payload := p.Append(nil)
	for _, ids := range [...][]uint64{r.Voters, r.Learners} {
		for _, id := range ids {
			if id != ps.id.MemberID {
				ps.network.peers.Notify(id, payload)
			}
		}
	}
}

// note records p as the newest promise, unless one from a later epoch has arrived.
func (ps *promises) note(p *revline.Promise) {
	for {
		old := ps.newest.Load()
		if old != nil && old.Epoch > p.Epoch || ps.newest.CompareAndSwap(old, p) {
			return
		}
	}
}

// isBehind reports whether this member is known to lag too far behind to become the sequencer soon.
func (ps *promises) isBehind() bool {
	for i := range ps.backend.replicas {
		if ps.lagsIn(i) {
			return true
		}
	}
	return ps.backend.isRestoring()
}

// lagsIn reports whether the i-th replica is more than group.MaxLeadLag entries behind the newest promise.
func (ps *promises) lagsIn(i int) bool {
	p := ps.newest.Load()
	return p != nil && ps.backend.replicas[i].AppliedIndex()+group.MaxLeadLag < p.Indexes[i]
}
