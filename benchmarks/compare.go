//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

// runCompare runs each load against all servers, at the same time or in short alternating runs. One long run per server
// would be unfair, because the speed of a shared machine varies over time.
func runCompare(ctx context.Context, turns []*turn) (err error) {
	p := turns[0].plan
	var servers []contender
	for _, t := range rotated(turns, turns[0].repetition) {
		server, stop, startErr := t.start(ctx, t.maxQuota())
		if startErr != nil {
			return fmt.Errorf("%s: %w", t.peer().name, startErr)
		}
		defer func() { err = errors.Join(err, stop()) }()
		leader, err := prepareLeader(ctx, server, t.loads)
		if err != nil {
			return fmt.Errorf("%s: %w", t.peer().name, err)
		}
		servers = append(servers, contender{t, cell{p: p, server: server, leader: leader}})
	}
	for _, load := range p.loads {
		for _, shape := range p.shapes {
			for _, step := range schedule(servers, p.rounds) {
				if err := measureTogether(ctx, step, load, shape); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// A contender is one of the running servers that the "compare" benchmark measures against each other.
type contender struct {
	turn *turn
	cell cell
}

// schedule returns the order in which to measure the servers. Each step lists the servers to measure at the same time.
//
// If rounds is 0, there is one step with all servers. Otherwise each round measures the servers one by one, starting
// with a different server: for a and b, two rounds give [a] [b] and then [b] [a].
func schedule[S any](servers []S, rounds int) (steps [][]S) {
	if rounds == 0 {
		return [][]S{servers}
	}
	for round := range rounds {
		steps = slices.AppendSeq(steps, slices.Chunk(rotated(servers, round), 1))
	}
	return steps
}

// rotated returns a copy of servers, rotated left by n. Callers vary n, so that no server is always measured first.
func rotated[S any](servers []S, n int) []S {
	first := n % len(servers)
	return slices.Concat(servers[first:], servers[:first])
}

// measureTogether measures one load on the given servers at the same time.
func measureTogether(ctx context.Context, servers []contender, load workload.Load, shape workload.Shape) error {
	samples := make([]sample, len(servers))
	g, ctx := errgroup.WithContext(ctx)
	for i, s := range servers {
		c := s.cell
		c.load = load
		c.shape = shape
		c.profile = s.turn.profileName(cellName(load, shape))
		g.Go(func() (err error) {
			if samples[i], err = c.run(ctx); err != nil {
				return fmt.Errorf("%s: workload %s (connections/clients: %s) failed: %w",
					s.turn.peer().name, load.Name, shape, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, s := range servers {
		s.turn.add(compareSheet(s.turn.plan, load), shape.String(), samples[i])
	}
	return nil
}

// compareSheet returns the title and columns of a workload's result table in the "compare" mode.
func compareSheet(p *plan, l workload.Load) sheet {
	if p.rounds > 0 {
		return sheet{"rounds-" + l.Name, l.Title + ", one server at a time", "conns/clients", []*metric{serverCPU, rate, p50, p99}}
	}
	return sheet{"compare-" + l.Name, l.Title + ", all servers at once", "conns/clients", []*metric{serverCPU, rate, memory, written}}
}
