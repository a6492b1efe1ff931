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

// runCompare runs each load against all servers at the same time. A shared machine's speed changes from second to
// second, so servers that take turns cannot be compared to within a few percent. Servers that run together are slowed
// alike.
func runCompare(ctx context.Context, turns []*turn) (err error) {
	// Rotate the servers, in case it matters which one starts first.
	first := turns[0].repetition % len(turns)
	turns = slices.Concat(turns[first:], turns[:first])
	cells := make([]cell, len(turns))
	for i, t := range turns {
		server, stop, startErr := t.start(ctx, t.maxQuota())
		if startErr != nil {
			return fmt.Errorf("%s: %w", t.peer().name, startErr)
		}
		defer func() { err = errors.Join(err, stop()) }()
		leader, err := prepareLeader(ctx, server, t.loads)
		if err != nil {
			return fmt.Errorf("%s: %w", t.peer().name, err)
		}
		cells[i] = cell{p: t.plan, server: server, leader: leader}
	}
	for _, load := range turns[0].loads {
		for _, shape := range turns[0].shapes {
			if err := measureTogether(ctx, turns, cells, load, shape); err != nil {
				return err
			}
		}
	}
	return nil
}

// measureTogether measures one load on all servers at once. cells[i] holds the server of turns[i].
func measureTogether(ctx context.Context, turns []*turn, cells []cell, load workload.Load, shape workload.Shape) error {
	samples := make([]sample, len(turns))
	g, ctx := errgroup.WithContext(ctx)
	for i, c := range cells {
		c.load, c.shape, c.profile = load, shape, turns[i].profileName(cellName(load, shape))
		g.Go(func() (err error) {
			if samples[i], err = c.run(ctx); err == nil {
				err = c.checkLeader(ctx)
			}
			if err != nil {
				return fmt.Errorf("%s: %s at %s: %w", turns[i].peer().name, load.Name, shape, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	table := sheet{"compare-" + load.Name, load.Title + ", all servers at once", "conns/clients", []*metric{serverCPU, rate, memory, written}}
	for i, t := range turns {
		t.add(table, shape.String(), samples[i])
	}
	return nil
}
