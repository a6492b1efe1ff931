package link

import (
	"cmp"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// Promises is the component that sends and receives the sequencer's announcements that a revision is closed
// (docs/protocol.md, section 4). Each announcement contains log indexes, so the receiver also learns how far it lags
// behind the sequencer.
type Promises struct {
	env      *node.Env
	replicas *replica.Set
	network  *Network

	// newest is the most recent [revline.Promise] received from the sequencer, or nil if none has arrived.
	newest atomic.Pointer[revline.Promise]
	// wasSent is set if Send has been called since the last call of Repeat.
	wasSent atomic.Bool
}

// NewPromises returns Promises that have received nothing yet.
func NewPromises(env *node.Env, replicas *replica.Set, network *Network) *Promises {
	return &Promises{env: env, replicas: replicas, network: network}
}

// Send sends the current promise to the other members.
func (ps *Promises) Send() {
	ps.wasSent.Store(true)
	ps.sendWith(ps.network.peers.Notify)
}

// Repeat is called once in a tick. It sends the promise again with the heartbeats, in case the last one was lost. Without
// it, the other members could not advance their closed revision.
func (ps *Promises) Repeat() {
	if !ps.wasSent.Swap(false) {
		ps.sendWith(ps.network.peers.Remind)
	}
}

func (ps *Promises) sendWith(send func(to uint64, payload []byte)) {
	r := ps.replicas.Core.Replicas()
	if ps.network.peers == nil || r.Alone() {
		return
	}
	p, ok := ps.replicas.Line.Promise()
	if !ok {
		return
	}
	payload := p.Append(nil)
	for _, ids := range [...][]uint64{r.Voters, r.Learners} {
		for _, id := range ids {
			if id != ps.env.ID.MemberID {
				send(id, payload)
			}
		}
	}
}

// Note makes p the newest promise, unless a later one has overtaken it.
func (ps *Promises) Note(p *revline.Promise) {
	for {
		old := ps.newest.Load()
		isOvertaken := old != nil && cmp.Or(cmp.Compare(old.Epoch, p.Epoch), cmp.Compare(old.Closed, p.Closed)) > 0
		if isOvertaken || ps.newest.CompareAndSwap(old, p) {
			return
		}
	}
}

// Closed returns the closed revision that a sequencer has last announced, or 0.
func (ps *Promises) Closed() int64 {
	if p := ps.newest.Load(); p != nil {
		return p.Closed
	}
	return 0
}

// CurrentClosed is like Closed, but returns 0 unless the announcement is from the epoch of core's present leader.
func (ps *Promises) CurrentClosed() int64 {
	s := ps.replicas.Core.Status()
	if p := ps.newest.Load(); p != nil && s.Leader != 0 && p.Epoch == s.Term {
		return p.Closed
	}
	return 0
}

// IsBehind reports whether this member has a lot to catch up on, which makes it a poor choice for the next sequencer.
func (ps *Promises) IsBehind() bool {
	for i := range ps.replicas.All {
		if ps.lagsIn(i) {
			return true
		}
	}
	return ps.replicas.IsRestoring()
}

// lagsIn reports whether the i-th replica is more than group.MaxLeadLag entries behind the index last announced by the
// sequencer.
func (ps *Promises) lagsIn(i int) bool {
	p := ps.newest.Load()
	return p != nil && ps.replicas.All[i].AppliedIndex()+group.MaxLeadLag < p.Indexes[i]
}
