package group

import (
	"context"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Proposal is one request on its way through a group. Do makes one and waits. Who does not wait
// Sets one, gives it to DoAsync with others, and is told of the outcome: those that one commit has
// answered are told together.
type Proposal struct {
	// Caller is whose request it is.
	Caller any
	// Executor is who is given it.
	Executor Executor
	// Op is what is asked for.
	Op evaluate.Op

	ctx  context.Context
	size int
	// res and err are set when done is closed, or listener is called.
	res      evaluate.Result
	err      error
	done     chan struct{}
	listener Listener
	// trace is nil if the request is not traced.
	trace *tracing.Request
}

// Executor is who has taken a Proposal: a Group, or who passes it on to another member.
type Executor interface {
	// Abandoned is told that the caller does not wait for the outcome any more.
	Abandoned()
}

// Listener is told of the outcomes of proposals.
type Listener interface {
	// Finished is given those that were answered together. It may not wait for anything.
	Finished(ps []*Proposal)
}

// Set says what is asked for, and who is told, which must be comparable.
func (p *Proposal) Set(ctx context.Context, op evaluate.Op, listener Listener) {
	*p = Proposal{Caller: p.Caller, Executor: p.Executor, Op: op, ctx: ctx, size: evaluate.Size(op), listener: listener}
}

// Context is what Set was given.
func (p *Proposal) Context() context.Context { return p.ctx }

// Size is about how long the request is.
func (p *Proposal) Size() int { return p.size }

// Outcome is what Do returns, but that ctx does not end it: a caller who waits no more says so
// (GiveUp), and may be told all the same.
// REQUIRES: the caller was told.
func (p *Proposal) Outcome() (*evaluate.Result, error) { return &p.res, p.err }

// GiveUp counts a request whose caller does not wait for the outcome any more. If its context
// has ended before it is evaluated, it has no effect.
func (p *Proposal) GiveUp() { p.Executor.Abandoned() }

// Abandoned implements Executor.
func (g *Group) Abandoned() { g.counts.abandoned.Add(1) }

// Answer sets the outcome of a proposal that no Group has. Notify has to follow.
func (p *Proposal) Answer(res evaluate.Result, err error) { p.res, p.err = res, err }

func (p *Proposal) fail(err error) {
	p.res, p.err = evaluate.Result{}, err
	finish(p)
}

// Do evaluates, logs and applies a request and returns its answer. The error is
// one of evaluation (nothing was changed), one of this package's, or ctx's: then
// whether the request takes effect is not known.
func (g *Group) Do(ctx context.Context, op evaluate.Op) (evaluate.Result, error) {
	p := &Proposal{Op: op, ctx: ctx, size: evaluate.Size(op), done: make(chan struct{})}
	g.DoAsync([]*Proposal{p})
	select {
	case <-p.done:
		return p.res, p.err
	case <-ctx.Done():
		g.counts.abandoned.Add(1)
		return evaluate.Result{}, ctx.Err()
	}
}

// DoAsync begins requests that come together. Those that the group does not take are answered
// before it returns.
func (g *Group) DoAsync(ps []*Proposal) {
	if g.cfg.Traced {
		for _, p := range ps {
			p.trace = tracing.From(p.ctx)
			p.trace.Mark(tracing.Submitted)
		}
	}
	taken := 0
	err := g.inbox.leave(false, func(box *inputs) error {
		for _, p := range ps {
			if g.inbox.queued.Load() >= maxQueued {
				break
			}
			g.inbox.queued.Add(1)
			box.proposals = append(box.proposals, p)
			taken++
		}
		return nil
	})
	if taken == len(ps) {
		return
	}
	if err == nil {
		err = ErrTooManyRequests
	}
	for _, p := range ps[taken:] {
		p.err = err
	}
	finish(ps[taken:]...)
}

// finish tells those who wait for proposals that res and err are set.
func finish(ps ...*Proposal) { Notify(finishNow(nil, ps)) }

// finishNow is finish, but that it adds those to later who are to be told by Notify.
func finishNow(later, ps []*Proposal) []*Proposal {
	for i, p := range ps {
		if p.listener == nil {
			close(p.done)
		} else {
			later = append(slices.Grow(later, len(ps)-i), p)
		}
	}
	return later
}

// Notify tells those who do not wait of outcomes, each of its own together.
func Notify(ps []*Proposal) {
	for len(ps) > 0 {
		listener := ps[0].listener
		n := 1
		for n < len(ps) && ps[n].listener == listener {
			n++
		}
		if n == len(ps) { // most often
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
