//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/fill"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/raw"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

// growthShape sets the numbers of connections and clients for the growth benchmark.
var growthShape = workload.Shape{Conns: 8, Clients: 64}

const (
	growthKeys  = 10_000
	growthValue = 1 << 10
	// growthBytes limits the total size of the values that growValues stores.
	growthBytes = 256 << 20
	// watchersPerConn approximates the number of watches on a connection of kube-apiserver.
	watchersPerConn = 100
)

// The columns of the growth tables.
var (
	putCPU = &metric{"put CPU µs/op"}
	put50  = &metric{"put p50 ms"}
	getCPU = &metric{"get CPU µs/op"}
	get50  = &metric{"get p50 ms"}

	growthColumns = []*metric{putCPU, put50, getCPU, get50, memory}
)

func growthSheet(of, title string) sheet {
	return sheet{"growth-" + of, "puts and gets at " + growthShape.String() + ", by " + title, of, growthColumns}
}

// growthDimension is a quantity that the growth benchmark increases, such as the number of keys.
type growthDimension struct {
	name string
	run  func(context.Context, *turn) error
}

func allGrowthDimensions() []growthDimension {
	return []growthDimension{{"keys", growKeys}, {"watchers", growWatchers}, {"groups", growGroups}, {"values", growValues}}
}

// runGrowth measures puts and gets while one dimension grows and the others stay fixed.
func runGrowth(ctx context.Context, t *turn) error {
	for _, g := range t.growthDimensions {
		if err := g.run(ctx, t); err != nil {
			return err
		}
	}
	return nil
}

// measureGrowth measures puts and gets on the key set p. The server must already hold these keys.
func (t *turn) measureGrowth(
	ctx context.Context, server process.Cluster, s sheet, row string, p workload.Population,
) error {
	leader, err := server.Leader(ctx)
	if err != nil {
		return err
	}
	put, get := p.Loads()
	one := sample{}
	for _, l := range []struct {
		workload.Load
		cpu, p50 *metric
	}{{put, putCPU, put50}, {get, getCPU, get50}} {
		c := cell{p: t.plan, server: server, leader: leader, load: l.Load, shape: growthShape}
		c.profile = t.profileName(fmt.Sprintf("%s-%s-%s", s.name, row, l.Name))
		measured, err := c.run(ctx)
		if err != nil {
			return fmt.Errorf("benchmark %s (%s) failed: %w", l.Name, row, err)
		}
		one[l.cpu], one[l.p50], one[memory] = measured[serverCPU], measured[p50], measured[memory]
	}
	t.add(s, row, one)
	return nil
}

// measureFresh is like measureGrowth, but starts and populates a new server.
func (t *turn) measureFresh(
	ctx context.Context, s sheet, row string, p workload.Population, args ...string,
) (err error) {
	server, stop, err := t.start(ctx, args...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := t.populate(ctx, server, p, 0); err != nil {
		return err
	}
	return t.measureGrowth(ctx, server, s, row, p)
}

// populate writes the keys of p to the server, starting with key number firstIndex.
func (t *turn) populate(ctx context.Context, server process.Cluster, p workload.Population, firstIndex int) error {
	return fill.Run(ctx, fill.Config{
		Address: server[0].Address, From: firstIndex, To: p.Keys, Key: p.Key, Stride: max(1, p.Resources),
		ValueBytes: p.ValueBytes, Progress: t.progress,
	})
}

// growKeys multiplies the number of keys by ten at each step.
func growKeys(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	maxKeys := t.keys
	if process.IsEtcd(t.peer().binary) {
		maxKeys = min(maxKeys, etcdMaxKeys)
	}
	for from, n := 0, growthKeys; n <= maxKeys; from, n = n, 10*n {
		p := workload.Population{Keys: n, ValueBytes: growthValue}
		if err := t.populate(ctx, server, p, from); err != nil {
			return err
		}
		if _, err := settle(server, settleTimeout); err != nil {
			return err
		}
		s := growthSheet("keys", "the number of keys of 1 KiB")
		if err := t.measureGrowth(ctx, server, s, fmt.Sprint(n), p); err != nil {
			return err
		}
	}
	return nil
}

// growWatchers multiplies the number of watchers by ten at each step. The watched keys are never written.
func growWatchers(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := workload.Population{Keys: growthKeys, ValueBytes: growthValue}
	if err := t.populate(ctx, server, p, 0); err != nil {
		return err
	}
	var conn *grpc.ClientConn
	watchers := 0
	for _, n := range []int{1, 10, 100, 1000, 10_000} {
		for ; watchers < n; watchers++ {
			if watchers%watchersPerConn == 0 {
				if conn, err = process.Dial(server[0].Address); err != nil {
					return err
				}
				defer conn.Close()
			}
			idleWatch := &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "/registry/benchmark/quiet/%08d", watchers)}
			if _, err := raw.Watch(ctx, conn, idleWatch); err != nil {
				return fmt.Errorf("cannot start watcher %d: %w", watchers, err)
			}
		}
		s := growthSheet("watchers", "the number of watchers of other keys")
		if err := t.measureGrowth(ctx, server, s, fmt.Sprint(n), p); err != nil {
			return err
		}
	}
	return nil
}

// growGroups spreads the keys over more raft groups at each step. etcd has only one raft group, so it runs only the
// first step.
func growGroups(ctx context.Context, t *turn) error {
	const resources = 15
	numbers := []int{1, 2, 4, 8, resources}
	if process.IsEtcd(t.peer().binary) {
		numbers = numbers[:1]
	}
	p := workload.Population{Keys: growthKeys, ValueBytes: growthValue, Resources: resources}
	for _, groups := range numbers {
		args := []string{t.maxQuota()}
		if !process.IsEtcd(t.peer().binary) {
			args = append(args, "--resource-groups="+resourceGroups(groups, resources))
		}
		s := growthSheet("groups", "the number of raft groups that 15 resources are in")
		if err := t.measureFresh(ctx, s, fmt.Sprint(groups), p, args...); err != nil {
			return fmt.Errorf("benchmark with %d raft groups failed: %w", groups, err)
		}
	}
	return nil
}

// resourceGroups returns a value for --resource-groups that spreads the resources evenly over the given number of
// raft groups. That number includes the default group.
func resourceGroups(groups, resources int) string {
	var pairs []string
	for i := range resources {
		if group := i % groups; group > 0 {
			pairs = append(pairs, fmt.Sprintf("%s#group%02d", workload.Resource(i), group))
		}
	}
	return strings.Join(pairs, ";")
}

// growValues increases the value size at each step. It uses fewer keys if the total would exceed growthBytes.
func growValues(ctx context.Context, t *turn) error {
	for _, size := range []int{100, 1 << 10, 10 << 10, 100 << 10, 1 << 20} {
		p := workload.Population{Keys: min(growthKeys, growthBytes/size), ValueBytes: size}
		s := growthSheet("bytes", "the size of values")
		if err := t.measureFresh(ctx, s, fmt.Sprint(size), p, t.maxQuota()); err != nil {
			return fmt.Errorf("the run with values of %d bytes failed: %w", size, err)
		}
	}
	return nil
}

// etcdMaxKeys limits the number of keys for etcd, so that its database stays within the recommended 8 GiB.
const etcdMaxKeys = 4_000_000
