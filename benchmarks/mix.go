//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/mix"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/ports"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
)

const (
	// mixMaxP99 is the highest acceptable p99 latency. It does not apply to lists.
	mixMaxP99 = 100 * time.Millisecond
	// findMaxNodes is the largest cluster size that -find tries.
	findMaxNodes = 200_000
	// findSteps is the number of bisection steps that -find takes.
	findSteps = 4
)

// The tables of the mix benchmark.
var (
	requestRate = &metric{"requests/s"}
	mixFailures = &metric{"refused, unanswered, missing"}
	mostNodes   = &metric{"nodes"}
	clientCores = &metric{"client cores"}

	mixSheet = sheet{
		"mix", "what kube-apiserver sends, from when each request was due: all but lists", "nodes",
		[]*metric{p50, p99, worst, requestRate, cores, memory, mixFailures, clientCores},
	}
	mixKindSheet = sheet{
		"mix-kinds", "the same by kind of request", "nodes, kind", []*metric{p50, p99, worst, requestRate},
	}
	mixMostSheet = sheet{
		"mix-most", fmt.Sprintf("the most nodes with a p99 of %v at most", mixMaxP99), "", []*metric{mostNodes},
	}
)

// runMix runs the mixed workload for each node count in t.nodes. With -find, it instead searches for the largest node
// count at which the p99 latency stays within mixMaxP99.
func runMix(ctx context.Context, t *turn) error {
	if t.find {
		maxNodes, err := largest(t.nodes[0], findMaxNodes, findSteps, func(n int) (bool, error) {
			report, err := measureMix(ctx, t, n)
			if errors.Is(err, mix.ErrNotServed) {
				fmt.Fprintf(t.progress, "%d nodes: %v\n", n, err)
				return false, nil
			}
			if err != nil {
				return false, err
			}
			ok := meetsMixSLO(report)
			fmt.Fprintf(t.progress, "%d nodes: %v\n", n, map[bool]string{true: "in time", false: "too late"}[ok])
			return ok, nil
		})
		if err != nil {
			return err
		}
		t.add(mixMostSheet, "", sample{mostNodes: float64(maxNodes)})
		return nil
	}
	for _, n := range t.nodes {
		if _, err := measureMix(ctx, t, n); err != nil {
			return fmt.Errorf("the run with %d nodes failed: %w", n, err)
		}
	}
	return nil
}

// meetsMixSLO reports whether the store served every request of a mix, with a p99 latency within mixMaxP99.
func meetsMixSLO(r *mix.Report) bool {
	return r.Unanswered == 0 && r.Missing == 0 && r.Refused == 0 &&
		milliseconds(r.NonListLatencies(), 0.99) <= mixMaxP99.Seconds()*1000 &&
		milliseconds(r.LatenciesOf(mix.Renew), 0.99) <= mixMaxP99.Seconds()*1000
}

// largest returns an estimate of the largest n in [first, limit] for which ok(n) is true, or 0 if there is none. It
// doubles n until ok(n) is false, and then bisects for the given number of steps.
func largest(first, limit, steps int, ok func(n int) (bool, error)) (int, error) {
	highestPass, lowestFail := 0, 0
	try := func(n int) error {
		passed, err := ok(n)
		if passed {
			highestPass = n
		} else {
			lowestFail = n
		}
		return err
	}
	for n := first; lowestFail == 0 && n <= limit; n *= 2 {
		if err := try(n); err != nil {
			return 0, err
		}
	}
	if highestPass == 0 || lowestFail == 0 {
		return highestPass, nil
	}
	for range steps {
		if err := try((highestPass + lowestFail) / 2); err != nil {
			return 0, err
		}
	}
	return highestPass, nil
}

// overrideResources lists the resources that each get a separate address if the -overrides flag is set.
var overrideResources = []string{"events", "leases", "pods"}

// startMix starts the servers for the "mix" benchmark. It returns the cluster, a function that maps a resource to
// its server's address, and a function that stops the servers.
//
// If the run uses overrides, then events, leases and pods each get their own address, as with kube-apiserver's
// --etcd-servers-overrides.
func startMix(ctx context.Context, t *turn) (process.Cluster, func(resource string) string, func() error, error) {
	addresses := map[string]string{}
	var args []string
	peer := t.peer()
	if peer.overrides && !process.IsEtcd(peer.binary) {
		freeAddresses, err := ports.Free(len(overrideResources))
		if err != nil {
			return nil, nil, nil, err
		}
		for i, group := range overrideResources {
			addresses[group] = freeAddresses[i]
			args = append(args, "--group-listen-client-urls="+group+"=http://"+freeAddresses[i])
		}
	}
	servers, stop, err := t.start(ctx, append(args, t.maxQuota())...)
	if err != nil {
		return nil, nil, nil, err
	}
	if peer.overrides && process.IsEtcd(peer.binary) {
		for _, group := range overrideResources {
			extraServer, stopOne, err := t.start(ctx, t.maxQuota())
			if err != nil {
				return nil, nil, nil, errors.Join(err, stop())
			}
			addresses[group] = extraServer[0].Address
			servers = append(servers, extraServer...)
			before := stop
			stop = func() error { return errors.Join(stopOne(), before()) }
		}
	}
	return servers, func(resource string) string { return cmp.Or(addresses[resource], servers[0].Address) }, stop, nil
}

// measureMix measures the store under the load of a Kubernetes cluster with the given number of nodes.
func measureMix(ctx context.Context, t *turn, nodes int) (report *mix.Report, err error) {
	servers, address, stop, err := startMix(ctx, t)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	var before, after process.Usage
	var clientCPUBefore, clientCPUAfter time.Duration
	if err := servers.ResetPeak(); err != nil {
		return nil, err
	}
	report, err = mix.Run(ctx, mix.Config{
		Nodes: nodes, PodsPerNode: t.podsPerNode, Address: address, Warmup: t.warmup, Measure: t.measure,
		Begin: func() error { return readUsage(servers, &before, &clientCPUBefore) },
		End:   func() error { return readUsage(servers, &after, &clientCPUAfter) },
	})
	if err != nil {
		return nil, err
	}
	peak, err := servers.PeakBytes()
	if err != nil {
		return nil, err
	}
	latencies, seconds := report.NonListLatencies(), t.measure.Seconds()
	t.add(mixSheet, fmt.Sprint(nodes), sample{
		p50: milliseconds(latencies, 0.5), p99: milliseconds(latencies, 0.99), worst: milliseconds(latencies, 1),
		requestRate: float64(len(latencies)) / seconds, cores: (after.CPU - before.CPU).Seconds() / seconds,
		memory: mib(peak), mixFailures: float64(report.Refused + report.Unanswered + report.Missing),
		clientCores: (clientCPUAfter - clientCPUBefore).Seconds() / seconds,
	})
	for _, k := range report.Kinds {
		if len(k.Latencies) > 0 {
			t.add(mixKindSheet, fmt.Sprintf("%d, %s", nodes, k.Kind), sample{
				p50: milliseconds(k.Latencies, 0.5), p99: milliseconds(k.Latencies, 0.99), worst: milliseconds(k.Latencies, 1),
				requestRate: float64(len(k.Latencies)) / seconds,
			})
		}
	}
	return report, nil
}

func readUsage(servers process.Cluster, usage *process.Usage, clientCPUTime *time.Duration) (err error) {
	*clientCPUTime = sysmon.CPUTime()
	*usage, err = servers.Usage()
	return err
}
