//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/quiet"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

const (
	// quietRate is the number of requests per second.
	quietRate = 100
	// quietStartPause lets new members finish the work of their start.
	quietStartPause = 3 * time.Second
)

var (
	countedCPU     = &metric{"CPU µs"}
	countedCalls   = &metric{"system calls"}
	countedWakeUps = &metric{"wake-ups"}
	peerSegments   = &metric{"peer segments"}
	peerBytes      = &metric{"peer bytes"}

	quietCounts = []*metric{countedCPU, countedCalls, countedWakeUps, peerSegments, peerBytes}
	quietSheet  = sheet{
		"quiet", fmt.Sprintf("sums over the members: an idle second, and what one request adds to it at %d a second", quietRate), "members, what",
		[]*metric{countedCPU, countedCalls, countedWakeUps, peerSegments, peerBytes, memory},
	}
)

// runQuiet counts what the members do without clients, and for single requests.
func runQuiet(ctx context.Context, t *turn) (err error) {
	cluster, stop, err := t.startWith(ctx, process.Options{TLS: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	if err := openloop.Sleep(ctx, quietStartPause); err != nil {
		return err
	}
	idle, err := t.countIdle(ctx, cluster)
	if err != nil {
		return err
	}
	leases, err := startQuietResource(ctx, cluster, corpus.NodeLeases, fail)
	if err != nil {
		return err
	}
	if err := t.countRequests(ctx, cluster, idle, "lease-write", leases.Write); err != nil {
		return err
	}
	pods, err := startQuietResource(ctx, cluster, corpus.Pods, fail)
	if err != nil {
		return err
	}
	if err := t.countRequests(ctx, cluster, idle, "pod-write", pods.Write); err != nil {
		return err
	}
	return t.countRequests(ctx, cluster, idle, "pod-read", pods.Read)
}

// startQuietResource creates the objects of a resource, and watches them until ctx is done.
func startQuietResource(ctx context.Context, cluster process.Cluster, prefix string, fail func(error)) (*quiet.Resource, error) {
	var conns []*grpc.ClientConn
	for _, s := range cluster {
		conn, err := s.Dial()
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() }) // An error is harmless, because the turn is over.
		conns = append(conns, conn)
	}
	r, err := quiet.NewResource(prefix, conns)
	if err != nil {
		return nil, err
	}
	if err := workload.InParallel(quiet.Objects, func(i int) error { return r.Write(ctx, i) }); err != nil {
		return nil, err
	}
	return r, r.Watch(ctx, fail)
}

// countIdle reports and returns the counts of an idle second.
func (t *turn) countIdle(ctx context.Context, cluster process.Cluster) (sample, error) {
	profiles := t.profileMembers(ctx, cluster, "idle")
	if err := openloop.Sleep(ctx, t.warmup); err != nil {
		return nil, err
	}
	row, took, err := t.count(ctx, cluster, func() error { return openloop.Sleep(ctx, t.measure) })
	if err = errors.Join(err, profiles.Wait()); err != nil {
		return nil, err
	}
	for _, m := range quietCounts {
		row[m] /= took.Seconds()
	}
	t.add(quietSheet, fmt.Sprint(t.members, ", idle"), row)
	return row, nil
}

// countRequests reports the counts of one request, without those of the idle members.
func (t *turn) countRequests(ctx context.Context, cluster process.Cluster, idle sample, name string, send func(context.Context, int) error) error {
	profiles := t.profileMembers(ctx, cluster, name)
	if _, err := callAt(ctx, quietRate, t.warmup, send); err != nil {
		return err
	}
	var sent int
	row, took, err := t.count(ctx, cluster, func() (err error) {
		sent, err = callAt(ctx, quietRate, t.measure, send)
		return err
	})
	if err = errors.Join(err, profiles.Wait()); err != nil {
		return err
	}
	for _, m := range quietCounts {
		row[m] = (row[m] - idle[m]*took.Seconds()) / float64(sent)
	}
	t.add(quietSheet, fmt.Sprint(t.members, ", ", name), row)
	return nil
}

// count returns the quietCounts of all members while fn runs, and their resident memory at its end.
func (t *turn) count(ctx context.Context, cluster process.Cluster, fn func() error) (sample, time.Duration, error) {
	before, err := cluster.PeerTraffic()
	if err != nil {
		return nil, 0, err
	}
	stopCounting, perfErr := cluster.CountSystemCalls(ctx)
	usage, took, err := measureUsage(cluster, fn)
	after, trafficErr := cluster.PeerTraffic()
	var calls int64
	if perfErr == nil {
		calls, perfErr = stopCounting()
	}
	resident, memoryErr := cluster.RSSBytes()
	traffic := after.Since(before)
	row := sample{
		countedCPU: per(usage.CPU, 1), countedCalls: float64(calls), countedWakeUps: float64(usage.WakeUps),
		peerSegments: float64(traffic.Segments), peerBytes: float64(traffic.Bytes), memory: mib(resident),
	}
	if perfErr != nil {
		fmt.Fprintf(t.progress, "    system calls are not counted; that needs perf and root: %v\n", perfErr)
		row[countedCalls] = math.NaN()
	}
	return row, took, errors.Join(err, trafficErr, memoryErr)
}
