package group

import (
	"errors"
	"slices"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Submit proposes an entry with ready-made effects, as part of a multi-group change. The loop calls onApplied once the
// entry is applied, unless the epoch ends first.
//
// If the entry is a decision, otherEffects holds its effects on the other groups. If the entry is a completion, id
// identifies the decision that it completes.
//
// REQUIRES: the epoch's fence is applied, and the group is not evaluating requests. That is, either [Group.Hold] has
// paused the group, or [Group.Begin] has not been called yet.
func (g *Group) Submit(epoch uint64, kind Kind, id uint64, effects, otherEffects []byte, onApplied func(index uint64)) {
	g.post(func() {
		if g.seq.epoch != epoch {
			return
		}
		g.seq.number++
		e := entry{kind: kind, epoch: epoch, number: g.seq.number, id: id, effects: effects, others: otherEffects}
		g.propose(inflightEntry{epoch: epoch, number: e.number, data: e.encode(), applied: onApplied})
	})
}

// SpreadCommitIndex ensures that a majority of the voters have a commit index on disk that is at least this replica's
// applied index. The group's loop then calls onApplied, unless the epoch has ended.
//
// SpreadCommitIndex does nothing if [Group.Begin] has not been called in this epoch.
func (g *Group) SpreadCommitIndex(onApplied func()) {
	g.post(func() {
		if !g.seq.begun {
			return
		}
		appliedTerm, _ := g.cfg.Log.Term(g.applier.index.Load())
		g.seq.number++
		// Members write the commit index to disk when they append an entry. Propose an empty entry to force that write.
		e := entry{kind: KindEffects, epoch: g.seq.epoch, number: g.seq.number}
		g.propose(inflightEntry{epoch: e.epoch, number: e.number, data: e.encode(), applied: func(index uint64) {
			// The voters stored the commit index that the leader sent with the entry. If the term has changed, a new
			// leader sent the entry, and that leader's commit index might have been lower than our applied index. Try
			// again.
			if term, err := g.cfg.Log.Term(index); err != nil || term != appliedTerm {
				g.SpreadCommitIndex(onApplied)
				return
			}
			onApplied()
		}})
	})
}

// maxCompression bounds Group.compression, because the next entry may have other values.
const maxCompression = 8

// propose hands an entry to raft. The entry stays in flight until it is applied here.
func (g *Group) propose(e inflightEntry) {
	if n, _ := g.applier.inflight.size(); n == 0 {
		s := g.rn.BasicStatus()
		g.seq.lead = s.Lead
		g.seq.term = s.GetTerm()
		g.seq.stalledTicks = 0
	}
	plainBytes := len(e.data)
	if g.needsSplit(plainBytes) {
		e = g.split(e)
		g.cfg.Pacer.spend(plainBytes)
	} else {
		e.data = g.compressor.pack(e.data)
		g.cfg.Pacer.spend(len(e.data))
		if plainBytes >= largeRequest {
			g.compression = min(float64(plainBytes)/float64(len(e.data)), maxCompression)
		}
	}
	g.applier.inflight.add(e)
	g.proposePending()
}

// proposePending proposes the waiting entries to raft, in order. The pieces of a split entry are proposed only a few at
// a time (see maxProposedBytes), so some may be left for a later call.
func (g *Group) proposePending() {
	for !g.seq.dropped {
		data, ok := g.applier.inflight.next()
		if !ok {
			return
		}
		if err := g.rn.Propose(data); err != nil {
			g.counts.refused.Add(1)
			g.seq.dropped = true
			if !errors.Is(err, raft.ErrProposalDropped) {
				g.cfg.Logger.Warn("raft refused a proposal, will try again", "error", err)
			}
		}
	}
}

// proposeAgain re-proposes the in-flight entries if they may have been lost. Replicas drop the duplicates
// (docs/protocol.md, section 2).
func (g *Group) proposeAgain() {
	n, bytes := g.applier.inflight.size()
	if n == 0 {
		g.seq.dropped = false
		return
	}
	s := g.rn.BasicStatus()
	leaderChanged := s.Lead != g.seq.lead || s.GetTerm() != g.seq.term
	stalled := s.Lead != g.cfg.Replica && g.seq.stalledTicks > reproposeTicks+min(bytes/reproposeBytesPerTick, 5*g.cfg.ElectionTicks)
	if s.Lead == raft.None || (!leaderChanged && !stalled && !g.seq.dropped) {
		return
	}
	g.seq.lead = s.Lead
	g.seq.term = s.GetTerm()
	g.seq.stalledTicks = 0
	g.seq.dropped = false
	g.applier.inflight.rewind()
	g.proposePending()
}

// reproposeTicks is a timeout for entries that were forwarded to the leader. They are presumed lost after this many
// ticks without progress, and one more for each reproposeBytesPerTick. Otherwise their copies would clog a thin link.
const (
	reproposeTicks        = 3
	reproposeBytesPerTick = 16 << 10
)

// Limits on the entries in flight per group.
const (
	// maxForwarded limits the entries in flight while this member is a follower. A follower forwards its entries to the
	// group's leader.
	maxForwarded = 4
	// maxUnappliedEntries and maxUnappliedBytes limit the entries that are not applied yet. At either, evaluation waits.
	maxUnappliedEntries = 256
	maxUnappliedBytes   = 64 << 20
)

// canEvaluate reports whether the group may evaluate another batch of requests now.
func (g *Group) canEvaluate() bool {
	n, bytes := g.applier.inflight.size()
	if n >= maxUnappliedEntries || bytes >= maxUnappliedBytes || g.applier.inflight.hasUnproposed() {
		return false
	}
	if g.cfg.MaxRunning > 0 && g.flights.numRequests >= g.cfg.MaxRunning {
		return false
	}
	if g.role == raft.StateLeader {
		// Without a Pacer, nothing else would bound the entries of one sync.
		return g.appending == 0 || (g.lastCall != nil && g.cfg.Pacer != nil)
	}
	return n < maxForwarded
}

// dropAbandoned removes queued requests whose context has ended. Otherwise they would fill the queue while evaluation
// is stalled.
func (g *Group) dropAbandoned() {
	const few = 64
	g.lenAfterScan = min(g.lenAfterScan, len(g.queue))
	// Scan the queue only if its length has doubled since the last scan.
	if len(g.queue) < max(few, 2*g.lenAfterScan) {
		return
	}
	g.queue = slices.DeleteFunc(g.queue, func(p *Proposal) bool {
		err := p.ctx.Err()
		if err != nil {
			g.inbox.queued.Add(-1)
			p.fail(err)
		}
		return err != nil
	})
	g.lenAfterScan = len(g.queue)
}

// evaluate evaluates queued requests until the queue is empty or evaluation must pause.
func (g *Group) evaluate() {
	if len(g.queue) > 0 && g.seq.epoch == 0 {
		g.failQueue()
	}
	isInDebt := false
	// On a leader with other voters, this loop usually runs once: the new entry starts a log write, and canEvaluate
	// returns false until that write is done.
	for g.seq.begun && (g.seq.hold == nil || g.seq.queueFirst) && !g.seq.drain && len(g.queue) > 0 && g.canEvaluate() {
		budgetBytes, now := g.cfg.Pacer.budget()
		budgetBytes = min(budgetBytes, g.cfg.MaxInflightBytes)
		if g.flights.bytes >= budgetBytes {
			break
		}
		numAffordable := g.moveAffordableFirst(now)
		if numAffordable == 0 {
			isInDebt = true
			g.noteHeld(now)
			break
		}
		if g.seq.hold != nil {
			g.seq.queueFirst = false
		}
		g.evaluateEntry(numAffordable, budgetBytes, now)
	}
	g.endLastCall()
	if len(g.queue) == 0 {
		g.heldSince = time.Time{}
	}
	if g.seq.queueFirst && (len(g.queue) == 0 || isInDebt) {
		g.seq.queueFirst = false
		g.resumeIfDrained()
	}
}

// heldInterval is how long requests must be left waiting until Config.OnHeld is called.
const heldInterval = 500 * time.Millisecond

// noteHeld is called when an entry cannot take all waiting requests. REQUIRES: the queue ends with one that is held back.
func (g *Group) noteHeld(now time.Time) {
	if g.heldSince.IsZero() {
		g.heldSince = now
	}
	if d := now.Sub(g.heldSince); d >= heldInterval && g.cfg.OnHeld != nil {
		g.cfg.OnHeld(g.queue[len(g.queue)-1].Op, len(g.queue), d)
		g.heldSince = now
	}
}

// largeRequest is the request size, in bytes, at which preallocating a buffer for the request stops paying off.
const largeRequest = 32 << 10

// evaluateEntry evaluates up to maxRequests queued requests, collects their effects in one entry, and proposes that entry.
func (g *Group) evaluateEntry(maxRequests, budgetBytes int, now time.Time) {
	if invariants.Enabled {
		invariants.Assertf(g.seq.fenced && !g.seq.held, "group: evaluating before the fence of epoch %d, or during a hold", g.seq.epoch)
	}
	number := g.seq.number + 1
	// Leave room for a second entry, so that logging, sending and applying overlap.
	limit := min(maxEntryBytes, max(budgetBytes/2, minLightBytes), budgetBytes-g.flights.bytes)
	n, size := g.countFitting(maxRequests, limit)
	if n < len(g.queue) {
		g.fair.sort(g.queue)
		g.noteHeld(now)
		n, size = g.countFitting(maxRequests, limit)
	}
	room := size + 64*n + 64
	if n == 1 && size >= largeRequest {
		// Start small, and let append grow the buffer. Preallocating a large buffer would waste time on zeroing it.
		room = largeRequest / 64
	}
	data := appendHeader(g.compressor.buffer(room), g.seq.epoch, number)
	prefix := len(data)
	g.eval.Begin(data)
	numTaken := 0
	var changed []*Proposal
	for i, p := range g.queue[:n] {
		if g.eval.Len() > maxEntryBytes {
			// The entry is full. This can happen even with small requests, because their encoded effects can be large.
			break
		}
		if p.ctx.Err() != nil {
			// The caller has given up, and the request has had no effect.
			g.queue[i] = nil // If the group stops mid-batch, failAll must not answer p again.
			p.fail(p.ctx.Err())
			numTaken++
			continue
		}
		g.fair.advance(p)
		p.trace.Mark(tracing.Evaluating)
		res, err := g.eval.DoIfCurrent(p.ctx, p.Op, p.TableVersion)
		p.trace.Mark(tracing.Evaluated)
		if errors.Is(err, evaluate.ErrDrain) {
			g.seq.drain = true
			break
		}
		numTaken++
		// Return the error at once if it is only a signal to retry the request (see isRedirect). Any other error is
		// meant for the client, and might reveal uncommitted writes. So it is held back, like a result, until those
		// writes commit.
		if err != nil && isRedirect(err) {
			g.queue[i] = nil
			p.fail(err)
			continue
		}
		p.res = res
		p.err = err
		changed = append(changed, p)
	}
	g.queue = slices.Delete(g.queue, 0, numTaken)
	g.inbox.queued.Add(-int64(numTaken))

	g.counts.evaluated.Add(int64(numTaken))
	g.lastBatchLen = numTaken

	sealed, ok := g.eval.Seal(prefix)
	if !ok {
		g.compressor.free(data)
		mark(changed, tracing.Confirming)
		g.answerUnchanged(changed)
		g.resumeIfDrained()
		return
	}
	g.seq.number = number
	g.beginFlight(changed, budgetBytes, now)
	if g.cfg.Traced {
		g.noteTraced(changed)
	}
	g.propose(inflightEntry{epoch: g.seq.epoch, number: number, data: sealed, waiting: changed, evaluated: true})
	g.handleReady()
}

// countFitting returns the number and the size of the first queued requests that fill an entry of the given size.
func (g *Group) countFitting(maxRequests, limit int) (n, size int) {
	maxRequests = min(maxRequests, maxEntryRequests)
	if g.cfg.MaxRunning > 0 {
		maxRequests = min(maxRequests, g.cfg.MaxRunning-g.flights.numRequests)
	}
	for ; n < maxRequests && (n == 0 || size < limit); n++ {
		size += g.queue[n].size
	}
	return n, size
}

// beginFlight tells the Pacer about an entry with the given requests.
func (g *Group) beginFlight(ps []*Proposal, budgetBytes int, began time.Time) {
	f := flight{began: began, numRequests: len(ps)}
	for _, p := range ps {
		f.bytesAhead = g.flights.bytes + f.bytes
		f.bytes += p.size
	}
	f.isLimited = g.flights.bytes+f.bytes >= budgetBytes/2
	g.cfg.Pacer.begin(&f, ps)
	g.flights.push(f)
}

// isRedirect reports whether err is an internal signal to retry the request: either as a multi-group request, or after
// counting the keys to delete. Clients never see such an error.
func isRedirect(err error) bool {
	_, uncounted := errors.AsType[*evaluate.UncountedError](err)
	return uncounted || errors.Is(err, evaluate.ErrMultiGroup)
}

// answerUnchanged answers requests that changed nothing, such as a transaction whose compare failed. These requests may
// have read uncommitted writes, so the answers are delayed until those writes are applied.
func (g *Group) answerUnchanged(ps []*Proposal) {
	if len(ps) == 0 {
		return
	}
	if g.cfg.Core.IsSoleVoter() {
		g.answerApplied(ps)
		return
	}
	epoch := g.seq.epoch
	u := &unconfirmed{ps}
	g.unconfirmed[u] = struct{}{}
	// Confirm that this member is still the sequencer, because otherwise the answers could be stale.
	//
	// NB: it is not enough to wait for our entries to commit. They might commit even though another member has become
	// the sequencer.
	g.cfg.Core.ConfirmLeadership(func(err error) {
		g.post(func() {
			delete(g.unconfirmed, u)
			if err == nil && g.seq.epoch != epoch {
				err = ErrLeaderChanged
			}
			if err == nil {
				g.answerApplied(ps)
				return
			}
			u.fail(err)
		})
	})
}

// unconfirmed holds requests that changed nothing. They wait for a quorum to confirm that this member is still the
// sequencer.
type unconfirmed struct{ proposals []*Proposal }

func (u *unconfirmed) fail(err error) {
	for _, p := range u.proposals {
		p.fail(err)
	}
}

// answerApplied answers ps once the entries now in flight are applied. It does not block.
func (g *Group) answerApplied(ps []*Proposal) {
	if g.applier.inflight.attachToNewest(ps) {
		return
	}
	mark(ps, tracing.Confirmed)
	Finish(ps...)
}
