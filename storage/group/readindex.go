package group

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
)

// read is a request to confirm that this replica is still the group's leader.
type read struct{ answer func(error) }

func (r *read) finish(g *Group, err error) {
	g.inbox.pendingReads.Add(-1)
	r.answer(err)
}

// readQueue holds the reads that wait for a quorum to confirm this replica's leadership. One round of heartbeats
// confirms a whole batch of reads. Reads that arrive during a round wait for the next round (Ongaro, "Consensus:
// Bridging Theory and Practice", 6.4). Only the group's loop uses the queue.
type readQueue struct {
	waiting []*read
	// inflight holds the reads that the current round of heartbeats will confirm.
	inflight []*read
	// number identifies the current round of heartbeats.
	number uint64
	// ticks is the number of raft ticks since the pending ReadIndex request was last sent.
	ticks int
}

// leaderChanged fails all reads if this replica is no longer the leader.
func (q *readQueue) leaderChanged(g *Group) {
	if g.role != raft.StateLeader {
		q.fail(g, ErrNotSequencer)
	}
}

// serve issues one ReadIndex request for all waiting reads, unless a request is pending. It repeats a pending request
// after an election timeout.
func (q *readQueue) serve(g *Group) {
	if (len(q.inflight) == 0 && len(q.waiting) == 0) || (len(q.inflight) > 0 && q.ticks <= g.cfg.ElectionTicks) {
		return
	}
	if g.role != raft.StateLeader {
		q.fail(g, ErrNotSequencer)
		return
	}
	// Increment q.number only for a new request. A retry reuses the number, so that a late answer to an earlier attempt
	// still counts.
	if len(q.inflight) == 0 {
		q.number++
		q.inflight, q.waiting = q.waiting, nil
	}
	q.ticks = 0
	g.rn.ReadIndex(binary.BigEndian.AppendUint64(nil, q.number))
}

func (q *readQueue) confirmed(g *Group, ctx []byte) {
	if len(ctx) != 8 || binary.BigEndian.Uint64(ctx) != q.number {
		return
	}
	reads := q.inflight
	q.inflight = nil
	for _, r := range reads {
		r.finish(g, nil)
	}
}

func (q *readQueue) fail(g *Group, err error) {
	all := append(q.inflight, q.waiting...)
	q.inflight = nil
	q.waiting = nil
	for _, r := range all {
		r.finish(g, err)
	}
}

// ConfirmLeadership implements [Core]. The callback may run on any goroutine.
func (g *Group) ConfirmLeadership(answer func(error)) {
	if g.sole.Load() {
		answer(nil)
		return
	}
	if err := g.inbox.putRead(&read{answer: answer}); err != nil {
		answer(err)
	}
}

// IsConfirmedBy reports whether this replica leads in the given term, and forms a quorum with the follower. If the
// follower was in that term after a read had begun, the read needs no round of heartbeats (docs/protocol.md, section 4).
func (g *Group) IsConfirmedBy(follower, term uint64) bool {
	if s := g.Status(); s.Leader != g.cfg.Replica || s.Term != term || follower == g.cfg.Replica {
		return false
	}
	voters := g.Replicas().Voters
	return len(voters) <= 3 && slices.Contains(voters, follower) && slices.Contains(voters, g.cfg.Replica)
}
