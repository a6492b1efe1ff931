//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

// Columns of the result tables.
var (
	leaderCPU = &metric{"of it leader"}
	written   = &metric{"written B/op"}
	clientCPU = &metric{"client µs/op"}

	startupMs     = &metric{"start ms"}
	bytesPerWrite = &metric{"written B/write"}
)

var (
	loadColumns    = []*metric{serverCPU, rate, p50, p99, memory, written, clientCPU}
	clusterColumns = []*metric{serverCPU, leaderCPU, rate, p50, p99, memory, written, clientCPU}

	totalsColumns = []*metric{startupMs, cpuSeconds, bytesPerWrite, disk}
)

// totalsSheet describes the table that shows each server's totals for the whole run.
func totalsSheet(p *plan) sheet {
	name := "whole"
	if p.members > 1 {
		name = "whole-members"
	}
	return sheet{name, "whole turns, idle again at the end", "", totalsColumns}
}

// loadSheet describes the results table of a load.
func loadSheet(p *plan, l workload.Load) sheet {
	columns := loadColumns
	if p.members > 1 {
		columns = clusterColumns
	}
	return sheet{l.Name, l.Title, "conns/clients", columns}
}

// runLoads runs all workloads against a new, empty server.
func runLoads(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota()) // Large puts add up to more than etcd's default quota.
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	leader, err := prepareLeader(ctx, server, t.loads)
	if err != nil {
		return err
	}
	before, err := server.Usage()
	if err != nil {
		return err
	}
	writes := 0
	for _, load := range t.loads {
		for _, shape := range t.shapes {
			c := cell{p: t.plan, server: server, leader: leader, load: load, shape: shape}
			c.profile = t.profileName(cellName(load, shape))
			s, err := c.run(ctx)
			if err != nil {
				return fmt.Errorf("workload %s (connections/clients: %s) failed: %w", load.Name, shape, err)
			}
			t.add(loadSheet(t.plan, load), shape.String(), s)
			if load.Writes {
				writes += c.ops
			}
		}
	}
	one, err := totalUsage(server, before, writes)
	if err != nil {
		return err
	}
	t.add(totalsSheet(t.plan), "", one)
	return nil
}

// prepareLeader returns the cluster's leader. If any load reads keys, prepareLeader first creates those keys.
func prepareLeader(ctx context.Context, server process.Cluster, loads []workload.Load) (*process.Server, error) {
	leader, err := server.Leader(ctx)
	if err != nil || !workload.Reads(loads) {
		return leader, err
	}
	conn, err := process.Dial(leader.Address)
	if err != nil {
		return nil, err
	}
	return leader, errors.Join(workload.Prepare(ctx, conn), conn.Close())
}

// totalUsage returns the server's CPU and disk usage for the whole run. It first waits for background work, such as LSM
// compactions, to finish.
func totalUsage(server process.Cluster, before process.Usage, writes int) (sample, error) {
	after, space, err := settledOnDisk(server)
	if err != nil {
		return nil, err
	}
	return sample{
		startupMs:     server.StartupTime().Seconds() * 1000,
		cpuSeconds:    (after.CPU - before.CPU).Seconds(),
		bytesPerWrite: float64(after.WrittenBytes-before.WrittenBytes) / float64(max(writes, 1)),
		disk:          mib(space),
	}, nil
}
