package group

import "github.com/pebbledash/pebbledash/pkg/tracing"

// mark records step s in the trace of each request that is traced.
func mark(ps []*Proposal, s tracing.Step) {
	for _, p := range ps {
		p.trace.Mark(s)
	}
}

// noteTraced marks the trace of each traced request as proposed. It saves the traces in g.unlogged, so that
// [Group.logged] can mark them again once their entries are durable.
func (g *Group) noteTraced(ps []*Proposal) {
	for _, p := range ps {
		if p.trace != nil {
			p.trace.Mark(tracing.Proposed)
			g.unlogged = append(g.unlogged, p.trace)
		}
	}
}

// logged is called when appended entries have become durable. On the leader, it marks each trace in g.unlogged with
// tracing.Logged.
func (g *Group) logged() {
	if len(g.unlogged) == 0 || g.appending > 0 {
		return
	}
	// On a leader, all requests proposed so far are now durable, because a leader has only one append in progress at a
	// time. A follower has only forwarded its entries to the leader, so it does not mark their traces.
	if g.ledTerm != 0 {
		for _, r := range g.unlogged {
			r.Mark(tracing.Logged)
		}
	}
	clear(g.unlogged)
	g.unlogged = g.unlogged[:0]
}
