//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

// cell holds the state of one measurement: one load, with one workload.Shape, on one server.
type cell struct {
	p       *plan
	server  process.Cluster
	leader  *process.Server
	load    workload.Load
	shape   workload.Shape
	profile string // path without the extension; "" for no profile

	before, after                   process.Usage
	leaderBefore, leaderAfter       process.Usage // the usage of the leader alone
	clientCPUBefore, clientCPUAfter time.Duration
	ops                             int
}

func (c *cell) run(ctx context.Context) (sample, error) {
	if err := c.server.ResetPeak(); err != nil {
		return nil, err
	}
	profiled := make(chan error, 1)
	r, err := workload.Run(ctx, workload.Config{
		Load: c.load, Shape: c.shape, Addresses: c.addresses(), Warmup: c.p.warmup, Measure: c.p.measure,
		Begin: func() (err error) {
			go func() { profiled <- c.takeProfiles(ctx) }()
			return c.read(&c.before, &c.leaderBefore, &c.clientCPUBefore)
		},
		End: func() error { return c.read(&c.after, &c.leaderAfter, &c.clientCPUAfter) },
	})
	if err != nil {
		return nil, err
	}
	if err := <-profiled; err != nil {
		return nil, err
	}
	peak, err := c.server.PeakBytes()
	if err != nil {
		return nil, err
	}
	if r.Ops == 0 {
		return nil, errors.New("no operation completed during the measurement")
	}
	if err := c.checkLeader(ctx); err != nil {
		return nil, err
	}
	c.ops = r.Ops
	ops := float64(r.Ops)
	return sample{
		serverCPU: per(c.after.CPU-c.before.CPU, r.Ops),
		leaderCPU: per(c.leaderAfter.CPU-c.leaderBefore.CPU, r.Ops),
		rate:      ops / r.Elapsed.Seconds(),
		p50:       milliseconds(r.Latencies, 0.5),
		p99:       milliseconds(r.Latencies, 0.99),
		memory:    mib(peak),
		written:   float64(c.after.WrittenBytes-c.before.WrittenBytes) / ops,
		clientCPU: per(c.clientCPUAfter-c.clientCPUBefore, r.Ops),
	}, nil
}

// checkLeader returns an error if c.leader is no longer the leader.
func (c *cell) checkLeader(ctx context.Context) error {
	switch now, err := c.server.Leader(ctx); {
	case err != nil:
		return fmt.Errorf("cannot find the leader: %w", err)
	case now != c.leader:
		return errors.New("the leader has changed")
	}
	return nil
}

func (c *cell) read(usage, leaderUsage *process.Usage, clientCPUTime *time.Duration) (err error) {
	*clientCPUTime = sysmon.CPUTime()
	if *leaderUsage, err = c.leader.Usage(); err != nil {
		return err
	}
	*usage, err = c.server.Usage()
	return err
}

// addresses returns the addresses of all members, or only the leader's address if c.shape.Leader is set.
func (c *cell) addresses() []string {
	var all []string
	for _, s := range c.server {
		if s != c.leader && !c.shape.Leader {
			all = append(all, s.Address)
		}
	}
	// Put the leader last, so that a load with a single connection uses a follower.
	return append(all, c.leader.Address)
}
