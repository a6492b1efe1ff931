package group

import "time"

// seqState holds the state that a group needs while this member is the sequencer (docs/protocol.md, section 3).
type seqState struct {
	// epoch is 0 while this member is not the sequencer.
	epoch uint64
	// fenced is set once the group has applied the fence, the log entry that starts the epoch.
	fenced bool
	// begun is set once [Group.Begin] has allowed the group to evaluate requests in this epoch.
	begun bool
	// number identifies the last proposed entry. The sequencer numbers a group's entries consecutively within an epoch.
	number uint64
	// hold is the callback that was passed to [Group.Hold]. The loop calls it once no log entries are in flight.
	hold func()
	// held is set while evaluation is paused by [Group.Hold].
	held bool
	// queueFirst is set if the group must evaluate one batch of its queued requests before it pauses for the next
	// multi-group request. This keeps the queued requests from starving.
	queueFirst bool
	// drain pauses evaluation until all entries in flight are applied (see [evaluate.ErrDrain]).
	drain bool
	// The entries in flight were last proposed under this raft leader and in this term.
	lead, term uint64
	// stalledTicks counts the ticks for which the entries in flight have made no progress (see reproposeTicks).
	stalledTicks int
	// dropped is set if raft has refused a proposal. No more entries are proposed until proposeAgain retries the
	// entries in flight.
	dropped bool
}

// Fence proposes the fence of a new epoch. Observer.Fenced is called when the fence is applied.
func (g *Group) Fence(epoch uint64) {
	g.post(func() {
		if epoch <= g.seq.epoch {
			return
		}
		g.endEpoch()
		g.seq.epoch = epoch
		g.proposeFence()
	})
}

// Begin lets the group start evaluating requests in the given epoch.
//
// REQUIRES: the group has applied the epoch's fence. It has also applied its share of all committed multi-group
// changes.
func (g *Group) Begin(epoch uint64) {
	g.post(func() {
		if g.seq.epoch == epoch && g.seq.fenced && !g.seq.begun {
			g.eval.Reset()
			g.seq.begun = true
			g.setSole()
			g.readyOnce.Do(func() { close(g.ready) })
		}
	})
}

// End ends this member's epoch, if any. Requests in flight fail with ErrLeaderChanged, and queued requests fail with
// ErrNotSequencer.
func (g *Group) End() { g.post(g.endEpoch) }

func (g *Group) endEpoch() {
	if g.seq.epoch == 0 {
		return
	}
	g.seq = seqState{}
	for len(g.flights.all) > 0 {
		g.cfg.Pacer.end(g.flights.pop(), time.Time{})
	}
	g.setSole()
	g.counts.lost.Add(int64(g.applier.inflight.fail(ErrLeaderChanged)))
	g.failQueue()
}

func (g *Group) failQueue() {
	for _, p := range g.queue {
		g.inbox.queued.Add(-1)
		p.fail(ErrNotSequencer)
	}
	clear(g.queue)
	g.queue = g.queue[:0]
}

// Hold pauses evaluation until [Group.Release]. The loop calls fn once no entries are in flight.
//
// REQUIRES: no earlier Hold is still in effect.
func (g *Group) Hold(epoch uint64, fn func()) {
	g.post(func() {
		if g.seq.epoch == epoch {
			g.seq.hold = fn
			g.resumeIfDrained()
		}
	})
}

// Release ends a [Group.Hold], or cancels a pending one. Evaluation resumes from the applied state.
func (g *Group) Release(epoch uint64) {
	g.post(func() {
		if g.seq.epoch != epoch {
			return
		}
		if g.seq.held {
			g.eval.Reset()
			g.seq.queueFirst = true
		}
		g.seq.hold = nil
		g.seq.held = false
	})
}

func (g *Group) proposeFence() {
	e := entry{kind: KindFence, epoch: g.seq.epoch}
	// Ignore the error. If raft drops this proposal, Group.tick proposes the fence again.
	_ = g.rn.Propose(e.encode())
}

// resumeIfDrained checks whether all entries in flight have been applied. If so, it resumes the work that was waiting
// for them.
func (g *Group) resumeIfDrained() {
	if n, _ := g.applier.inflight.size(); n > 0 || g.eval.InFlight() > 0 {
		return
	}
	g.seq.drain = false
	if g.seq.hold != nil && !g.seq.held && !g.seq.queueFirst {
		g.seq.held = true
		g.seq.hold()
	}
}
