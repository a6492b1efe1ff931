package member

import (
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// promises sends the sequencer's promises (docs/protocol.md, 4). On other members it tells from the newest
// one how far the replicas lag.
type promises struct {
	*env
	backend *backend
	network *network

	// newest is nil until a promise has arrived.
	newest atomic.Pointer[revline.Promise]
}

// send tells the other members what is closed.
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

// isBehind says whether this member could not be the sequencer soon, as far as it knows.
func (ps *promises) isBehind() bool {
	for i := range ps.backend.replicas {
		if ps.lagsIn(i) {
			return true
		}
	}
	return ps.backend.isRestoring()
}

// lagsIn says whether this member lacks much of what the sequencer has had applied in the
// group at a place.
func (ps *promises) lagsIn(i int) bool {
	p := ps.newest.Load()
	return p != nil && ps.backend.replicas[i].AppliedIndex()+group.MaxLeadLag < p.Indexes[i]
}
