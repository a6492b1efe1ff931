package member

import (
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// promises is the component that sends and receives the sequencer's announcements that a revision is closed
// (docs/protocol.md, section 4). Each announcement contains log indexes, so the receiver also learns how far it lags
// behind the sequencer.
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

// note makes p the newest promise, unless a promise from a later epoch has already arrived.
func (ps *promises) note(p *revline.Promise) {
	for {
		old := ps.newest.Load()
		if old != nil && old.Epoch > p.Epoch || ps.newest.CompareAndSwap(old, p) {
			return
		}
	}
}

// closed returns the closed revision that a sequencer has last announced, or 0.
func (ps *promises) closed() int64 {
	if p := ps.newest.Load(); p != nil {
		return p.Closed
	}
	return 0
}

// isBehind reports whether this member has a lot to catch up on, which makes it a poor choice for the next sequencer.
func (ps *promises) isBehind() bool {
	for i := range ps.backend.replicas {
		if ps.lagsIn(i) {
			return true
		}
	}
	return ps.backend.isRestoring()
}

// lagsIn reports whether the i-th replica is more than group.MaxLeadLag entries behind the index last announced by the
// sequencer.
func (ps *promises) lagsIn(i int) bool {
	p := ps.newest.Load()
	return p != nil && ps.backend.replicas[i].AppliedIndex()+group.MaxLeadLag < p.Indexes[i]
}
