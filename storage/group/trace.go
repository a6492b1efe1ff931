package group

import "github.com/pebbledash/pebbledash/pkg/tracing"

// mark adds the given step to the trace of each traced request.
func mark(ps []*Proposal, s tracing.Step) {
	for _, p := range ps {
		p.trace.Mark(s)
	}
}

// noteTraced marks the traced requests as proposed, and saves their traces for [Group.logged].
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
	// Mark the requests as logged only if this replica is the leader. A leader writes one batch at a time, so every
	// request in g.unlogged is now on disk. A follower cannot tell which requests are on disk.
	if g.leaderTerm != 0 {
		for _, r := range g.unlogged {
			r.Mark(tracing.Logged)
		}
	}
	clear(g.unlogged)
	g.unlogged = g.unlogged[:0]
}
