package sequencer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Limits on multi-group requests: how many may be queued, and how large a batch of them (a [round]) may be.
const (
	maxQueued     = 5000
	maxRoundCalls = 512
	maxRoundBytes = 4 << 20
	// maxRoundChangeBytes limits the size of the changes that one batch makes. A batch must finish quickly, because all
	// other writes to its groups wait for it.
	maxRoundChangeBytes = 1 << 20
)

// call is one request that concerns several groups.
type call struct {
	ctx          context.Context
	op           evaluate.Op
	tableVersion evaluate.TableVersion
	size         int
	// done is closed when res and err are set.
	done chan struct{}
	res  evaluate.Result
	err  error
	// trace is nil if the request is not traced.
	trace *tracing.Request
	// isPause is set if Sequencer.Pause created this call. Such a call has no op.
	isPause bool
}

func (c *call) fail(err error) {
	c.res = evaluate.Result{}
	c.err = err
	close(c.done)
}

// round is a batch of multi-group requests that are evaluated and committed together. The groups that the batch touches
// are paused (see [group.Group.Hold]), so their other requests wait.
type round struct {
	epoch uint64
	// groups is the set of raft groups that are still paused for this [round].
	groups mvcc.GroupSet
	// calls holds the unanswered multi-group requests.
	calls []*call
	// pendingCallbacks counts the callbacks that must still arrive before the [round] can take its next step.
	pendingCallbacks int
	effects          []evaluate.GroupEffects
	// coreEffects is the core group's share of round.effects. It is used only if the batch changes several groups.
	coreEffects []byte
	// encodedEffects holds the effects on groups other than core, encoded for core's decision entry.
	encodedEffects []byte
	// otherEffects holds the requests' effects on groups other than core.
	otherEffects []evaluate.GroupEffects
	// evalCtx is the context for evaluating the requests. Calling stop cancels it.
	evalCtx context.Context
	stop    context.CancelFunc
	// startTime is when this batch of requests started. It is zero if Config.Clock is nil.
	startTime time.Time
	// pause is the request that [Sequencer.Pause] queued, or nil if this round is not a pause.
	pause *call
}

func (rd *round) fail(err error) {
	rd.stop()
	for _, c := range rd.calls {
		c.fail(err)
	}
}

func (rd *round) answer() {
	for _, c := range rd.calls {
		close(c.done)
	}
}

// Do runs a multi-group request that may write. It returns once all the groups involved have applied the request on
// this member. Its errors are those of group.Group.Do.
func (s *Sequencer) Do(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (evaluate.Result, error) {
	c, err := s.enqueue(ctx, op, tableVersion)
	if err != nil {
		return evaluate.Result{}, err
	}
	select {
	case <-c.done:
		return c.res, c.err
	case <-ctx.Done():
		s.withdraw(c)
		s.groups[0].Abandoned() // An abandoned multi-group request is counted in core's metrics.
		return evaluate.Result{}, ctx.Err()
	}
}

// withdraw removes c from the queue. If c comes from [Sequencer.Pause] and has paused the groups, withdraw resumes
// them. Any other request that a round has already taken is not affected.
func (s *Sequencer) withdraw(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.round != nil && s.round.pause == c {
		s.releaseLocked(s.round)
		return
	}
	s.queue = slices.DeleteFunc(s.queue, func(other *call) bool { return other == c })
}

func (s *Sequencer) enqueue(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (*call, error) {
	c := &call{ctx: ctx, op: op, tableVersion: tableVersion, size: evaluate.Size(op), done: make(chan struct{})}
	if s.cfg.Traced {
		c.trace = tracing.From(ctx)
		c.trace.Mark(tracing.Submitted)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !s.begun:
		return nil, group.ErrNotSequencer
	case len(s.queue) >= maxQueued:
		return nil, group.ErrTooManyRequests
	}
	s.queue = append(s.queue, c)
	s.maybeStartRoundLocked()
	return c, nil
}

// maybeStartRoundLocked begins the next batch of multi-group requests, if none is under way.
func (s *Sequencer) maybeStartRoundLocked() {
	if !s.begun || s.round != nil || len(s.queue) == 0 {
		return
	}
	rd := &round{epoch: s.epoch}
	rd.evalCtx, rd.stop = context.WithCancel(context.Background())
	size := 0
	for len(s.queue) > 0 && len(rd.calls) < maxRoundCalls && size < maxRoundBytes {
		c := s.queue[0]
		if c.isPause && len(rd.calls) > 0 {
			break
		}
		s.queue[0] = nil
		s.queue = s.queue[1:]
		rd.calls = append(rd.calls, c)
		if c.isPause {
			rd.pause = c
			rd.groups = s.all
			break
		}
		// NB: the groups that a request touches can change while it is queued, so look them up only when it leaves the
		// queue. For example, revoking a lease touches the groups of the lease's keys, and the lease may have gained
		// keys in the meantime.
		rd.groups |= s.cfg.MultiGroup.Needs(c.op)
		size += c.size
	}
	s.round = rd
	s.noteRoundLocked(rd)
	// Pause the groups other than core, and wait for their writes in flight. Pause core last, so that it can serve
	// requests during that wait.
	rd.groups = rd.groups.Without(mvcc.CoreGroup)
	for _, g := range s.groups {
		if rd.groups.Has(g.ID()) {
			rd.pendingCallbacks++
			g.Hold(rd.epoch, func() { s.callbackDone(rd, s.holdCoreLocked) })
		}
	}
	if rd.pendingCallbacks == 0 {
		s.holdCoreLocked(rd)
	}
}

func (s *Sequencer) holdCoreLocked(rd *round) {
	rd.groups = rd.groups.With(mvcc.CoreGroup)
	rd.pendingCallbacks = 1
	s.groups[0].Hold(rd.epoch, func() { s.callbackDone(rd, s.evaluateLocked) })
}

// callbackDone records the arrival of a callback that the [round] waits for. If no more are expected, it calls
// nextStep.
func (s *Sequencer) callbackDone(rd *round, nextStep func(*round)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.round != rd {
		return
	}
	if rd.pendingCallbacks--; rd.pendingCallbacks == 0 {
		nextStep(rd)
	}
}

// evaluateLocked starts evaluating the batch of requests in rd. It is called once all affected groups are paused and
// have no writes in flight.
func (s *Sequencer) evaluateLocked(rd *round) {
	if rd.pause != nil {
		rd.answer()
		// This round serves [Sequencer.Pause], so there is nothing to evaluate. The groups stay paused until the caller
		// of Pause resumes them.
		rd.calls = nil
		return
	}
	if invariants.Enabled {
		invariants.Assertf(s.begun && rd.epoch == s.epoch, "sequencer: assigning revisions outside epoch %d", rd.epoch)
		invariants.Assertf(!s.evaluating, "sequencer: two rounds are evaluated at once")
	}
	s.cfg.Line.SetMultiGroupScope(rd.groups)
	s.evaluating = true
	calls := slices.Clone(rd.calls)
	// Evaluation may take long, so use another goroutine. The caller is a group's loop, which must not block.
	s.cfg.GoEvaluate(func() { s.evaluate(rd, calls) })
}

// outcome is the result of evaluating one multi-group request.
type outcome struct {
	res evaluate.Result
	err error
}

// evaluate evaluates a batch of calls (a [round]).
//
// REQUIRES: the caller has set s.evaluating, and so has exclusive use of s.cfg.MultiGroup.
func (s *Sequencer) evaluate(rd *round, calls []*call) {
	s.cfg.MultiGroup.Begin()
	var done []outcome
	for _, c := range calls {
		if rd.evalCtx.Err() != nil || s.cfg.MultiGroup.Len() >= maxRoundChangeBytes {
			break
		}
		o := s.evaluateCall(rd, c)
		if errors.Is(o.err, evaluate.ErrDrain) {
			break // The request depends on unapplied changes. Leave it for the next batch.
		}
		done = append(done, o)
	}
	s.counts.calls.Add(int64(len(done)))
	effects := s.cfg.MultiGroup.Seal()
	var coreEffects []byte
	var otherEffects []evaluate.GroupEffects
	for _, p := range effects {
		if p.Group == mvcc.CoreGroup {
			coreEffects = p.Effects
		} else {
			otherEffects = append(otherEffects, p)
		}
	}
	var encoded []byte
	if len(effects) > 1 {
		encoded = encodeEffects(otherEffects)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.evaluating = false
	if s.round != rd {
		// The epoch ended during this evaluation, so discard the results. A new epoch may have been waiting for the
		// evaluation to finish, so try to begin that epoch now.
		if s.completionsProposed {
			s.maybeBeginLocked()
		}
		return
	}
	for i, o := range done {
		rd.calls[i].res = o.res
		rd.calls[i].err = o.err
	}
	// Put the unevaluated requests back at the front of the queue.
	s.queue = append(slices.Clone(rd.calls[len(done):]), s.queue...)
	rd.calls = rd.calls[:len(done)]
	rd.effects = effects
	rd.coreEffects = coreEffects
	rd.otherEffects = otherEffects
	rd.encodedEffects = encoded
	s.proposeLocked(rd)
}

func (s *Sequencer) evaluateCall(rd *round, c *call) (o outcome) {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	defer context.AfterFunc(rd.evalCtx, cancel)()
	if o.err = ctx.Err(); o.err == nil {
		c.trace.Mark(tracing.Evaluating)
		o.res, o.err = s.cfg.MultiGroup.DoIfCurrent(ctx, c.op, c.tableVersion)
		c.trace.Mark(tracing.Evaluated)
	}
	return o
}

// proposeLocked proposes the effects of a batch of multi-group requests.
func (s *Sequencer) proposeLocked(rd *round) {
	switch len(rd.effects) {
	case 0:
		rd.mark(tracing.Confirming)
		s.answerUnchangedLocked(rd)
	case 1:
		rd.mark(tracing.Proposed)
		p := rd.effects[0]
		rd.pendingCallbacks = 1
		s.groups[s.groupIndex(p.Group)].Submit(rd.epoch, group.KindEffects, 0, p.Effects, nil, func(uint64) {
			s.callbackDone(rd, s.finishLocked)
		})
	default:
		rd.mark(tracing.Proposed)
		s.decideLocked(rd)
	}
}

// answerUnchangedLocked answers a batch of requests that wrote nothing. To rule out stale reads, it first asks raft to
// confirm that this member is still the sequencer.
func (s *Sequencer) answerUnchangedLocked(rd *round) {
	// The batch stays in s.round until raft answers. If the epoch ends in the meantime, endLocked fails the requests in
	// s.round.
	s.groups[0].ConfirmLeadership(func(err error) {
		s.cfg.Go(func() { s.handleConfirmation(rd, err) })
	})
}

func (s *Sequencer) handleConfirmation(rd *round, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.round != rd {
		return
	}
	if err != nil {
		rd.fail(err)
	} else {
		rd.mark(tracing.Confirmed)
		rd.answer()
	}
	s.releaseLocked(rd)
}

// decideLocked commits requests that change several groups. It logs the decision in core, and then a completion in each
// of the other affected groups.
func (s *Sequencer) decideLocked(rd *round) {
	s.groups[0].Submit(rd.epoch, group.KindDecision, 0, rd.coreEffects, rd.encodedEffects, func(id uint64) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.round != rd {
			return
		}
		rd.pendingCallbacks = len(rd.otherEffects)
		s.releaseCoreLocked(rd)
		for _, p := range rd.otherEffects {
			s.groups[s.groupIndex(p.Group)].Submit(rd.epoch, group.KindCompletion, id, p.Effects, nil, func(uint64) {
				s.callbackDone(rd, s.finishLocked)
			})
		}
	})
}

// releaseCoreLocked resumes the core group early, while the other groups are still applying the multi-group change.
//
// REQUIRES: core has applied the decision.
func (s *Sequencer) releaseCoreLocked(rd *round) {
	rd.groups = rd.groups.Without(mvcc.CoreGroup)
	// Reads that touch only core need not wait any longer.
	s.cfg.Line.SetMultiGroupScope(rd.groups)
	s.groups[0].Release(rd.epoch)
}

// finishLocked answers a batch of multi-group requests, and resumes the groups that were paused for the batch. Call it
// after all these groups have applied the changes.
func (s *Sequencer) finishLocked(rd *round) {
	s.cfg.Line.SettleMultiGroup()
	rd.mark(tracing.Applied)
	rd.answer()
	s.releaseLocked(rd)
}

func (s *Sequencer) releaseLocked(rd *round) {
	if invariants.Enabled {
		invariants.Assertf(len(rd.effects) == 0 || rd.pendingCallbacks == 0, "sequencer: a round ends before its decision is complete")
	}
	rd.stop()
	for _, g := range s.groups {
		if rd.groups.Has(g.ID()) {
			g.Release(rd.epoch)
		}
	}
	s.noteReleaseLocked(rd)
	s.round = nil
	s.maybeStartRoundLocked()
}

// mark adds the given step to the trace of every request in rd.
func (rd *round) mark(s tracing.Step) {
	for _, c := range rd.calls {
		c.trace.Mark(s)
	}
}
