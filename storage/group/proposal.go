package group

import (
	"context"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Proposal is one request on its way through a group. Asynchronous callers prepare it with Set, submit it with
// Group.DoAsync, and receive the outcome through a Listener.
type Proposal struct {
	// UserData is arbitrary data for the caller's use.
	UserData any
	// Executor executes the proposal, either in a local [Group] or by forwarding it to another member.
	Executor Executor
	// Op is the request.
	Op evaluate.Op
	// TableVersion identifies the table version that was used to authorize the request. The table holds users and
	// roles.
	TableVersion evaluate.TableVersion
	// Flow is the resource that the request writes. Assign it after Set.
	Flow Flow

	ctx  context.Context
	size int
	// plane and times are the place of the request in the [fairOrder]. plane is nil if it has none yet.
	plane *planeOrder
	times fairTimes
	// isPrefetched is set once Group.prefetch has looked up the request's key.
	isPrefetched bool
	// res and err are set before done is closed or the listener is called.
	res      evaluate.Result
	err      error
	done     chan struct{}
	listener Listener
	// pin keeps the request's memory counted while the group has it. It may be nil.
	pin evaluate.Pinner
	// trace is nil if the request is not traced.
	trace *tracing.Request
}

// Executor executes a Proposal. It is either a local Group, or a pending call to the sequencer on another member.
type Executor interface {
	// Abandoned is called when the caller stops waiting for the outcome.
	Abandoned()
}

// Listener receives the outcomes of proposals.
type Listener interface {
	// Finished receives proposals that were answered together. It must not block.
	Finished(ps []*Proposal)
}

// Set prepares p for submission. The listener must be comparable. If it is nil, the caller gets the
// outcome from Wait.
func (p *Proposal) Set(ctx context.Context, op evaluate.Op, listener Listener) {
	*p = Proposal{
		UserData: p.UserData, Executor: p.Executor, Op: op, TableVersion: p.TableVersion,
		ctx: ctx, size: evaluate.Size(op), listener: listener,
	}
	if listener == nil {
		p.done = make(chan struct{})
	}
}

// Wait returns the outcome, or the context's error if the context ends first.
// REQUIRES: p was submitted, and has no listener.
func (p *Proposal) Wait() (evaluate.Result, error) {
	select {
	case <-p.done:
		return p.res, p.err
	case <-p.ctx.Done():
		p.GiveUp()
		return evaluate.Result{}, p.ctx.Err()
	}
}

// Context returns the context passed to Set.
func (p *Proposal) Context() context.Context { return p.ctx }

// Size returns the approximate size of the request.
func (p *Proposal) Size() int { return p.size }

// Outcome returns the request's result and error. They have the same meaning as in [Group.Do].
//
// REQUIRES: p has been passed to Listener.Finished.
func (p *Proposal) Outcome() (*evaluate.Result, error) { return &p.res, p.err }

// GiveUp records that the caller has stopped waiting for p. A caller that uses a [Listener] must call GiveUp when the
// request's context ends.
//
// GiveUp does not cancel anything. If evaluation has already begun, the request can take effect. The listener must be
// prepared to receive p after GiveUp returns.
func (p *Proposal) GiveUp() { p.Executor.Abandoned() }

// Abandoned implements Executor.
func (g *Group) Abandoned() { g.counts.abandoned.Add(1) }

// Answer sets the outcome of a proposal that no local Group handles. The caller must then call Finish.
func (p *Proposal) Answer(res evaluate.Result, err error) {
	p.res = res
	p.err = err
}

func (p *Proposal) fail(err error) {
	p.res = evaluate.Result{}
	p.err = err
	Finish(p)
}

// Do evaluates, logs and applies a request, and returns its answer. If evaluation fails, the request has no effect. If
// ctx ends before the answer arrives, the request's outcome is unknown.
func (g *Group) Do(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
	p := &Proposal{Executor: g}
	p.Set(ctx, op, nil)
	g.DoAsync([]*Proposal{p})
	return p.Wait()
}

// DoAsync submits a batch of requests. Refused requests are answered before DoAsync returns.
func (g *Group) DoAsync(ps []*Proposal) {
	for _, p := range ps {
		if p.pin, _ = evaluate.MemoryOf(p.ctx).(evaluate.Pinner); p.pin != nil {
			p.pin.Pin()
		}
		if g.cfg.Traced {
			p.trace = tracing.From(p.ctx)
			p.trace.Mark(tracing.Submitted)
		}
	}
	numAccepted := 0
	err := g.inbox.enqueue(false, func(box *inputs) error {
		numAccepted = min(len(ps), max(maxQueued-int(g.inbox.queued.Load()), 0))
		g.inbox.queued.Add(int64(numAccepted))
		box.proposals = append(box.proposals, ps[:numAccepted]...)
		return nil
	})
	if numAccepted == len(ps) {
		return
	}
	if err == nil {
		err = ErrTooManyRequests
	}
	for _, p := range ps[numAccepted:] {
		p.err = err
	}
	Finish(ps[numAccepted:]...)
}

// Finish delivers the outcomes of proposals: it wakes their waiting callers, or calls their listeners.
func Finish(ps ...*Proposal) { notify(finishNow(nil, ps)) }

// finishNow wakes the goroutines that are waiting for the proposals in ps. It does not call listeners, which can be
// slow. Instead, it returns toNotify, extended by the proposals that have a listener. The caller must pass the result
// to [notify].
func finishNow(toNotify, ps []*Proposal) []*Proposal {
	for i, p := range ps {
		if p.pin != nil {
			p.pin.Unpin()
		}
		if p.listener == nil {
			close(p.done)
		} else {
			toNotify = append(slices.Grow(toNotify, len(ps)-i), p)
		}
	}
	return toNotify
}

// notify passes proposals to their listeners, with one call per listener.
func notify(ps []*Proposal) {
	for len(ps) > 0 {
		listener := ps[0].listener
		n := 1
		for n < len(ps) && ps[n].listener == listener {
			n++
		}
		if n == len(ps) { // the common case
			listener.Finished(ps)
			return
		}
		var own, others []*Proposal
		for _, p := range ps {
			if p.listener == listener {
				own = append(own, p)
			} else {
				others = append(others, p)
			}
		}
		listener.Finished(own)
		ps = others
	}
}
