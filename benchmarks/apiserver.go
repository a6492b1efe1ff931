//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/apiserver"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

const (
	// renewalRate is the number of lease renewals per second in measureReads.
	renewalRate = 50
	// apiRate is the number of calls per second to kube-apiserver.
	apiRate = 200
)

var (
	cacheWait = &metric{"mean wait for the cache ms"}

	apiReadSheet = sheet{
		"apiserver-reads", fmt.Sprintf("consistent reads of one client through kube-apiserver, beside %d lease renewals a second", renewalRate),
		"members, read",
		[]*metric{p50, p99, cacheWait},
	}
	apiCallSheet = sheet{
		"apiserver-calls", fmt.Sprintf("the store below kube-apiserver, at %d calls a second: leases, pods' status, events, GETs, config maps", apiRate),
		"members",
		[]*metric{serverCPU, memory},
	}
)

// runAPIServer measures a store through a real kube-apiserver.
func runAPIServer(ctx context.Context, t *turn) (err error) {
	store, stop, err := t.startWith(ctx, process.Options{TLS: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	api, err := apiserver.Start(ctx, t.kubeAPIServer, t.dir, store)
	if err != nil {
		return err
	}
	defer api.Stop()
	if err := api.Populate(ctx); err != nil {
		return err
	}
	if err := measureCalls(ctx, t, api, store); err != nil {
		return err
	}
	err = errors.Join(measureReads(ctx, t, api, "GET", api.Get), measureReads(ctx, t, api, "LIST", api.List))
	if _, missing := exec.LookPath("kubectl"); err == nil && missing == nil {
		err = measureReads(ctx, t, api, "kubectl get", api.Kubectl)
	}
	return err
}

// callAt calls a function at the given rate (in calls per second). It returns the total number of calls.
func callAt(ctx context.Context, rate float64, length time.Duration, call apiserver.Call) (int, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var n atomic.Int64
	begin := time.Now()
	openloop.Run(ctx, rate, 1, begin, begin.Add(length), func(i int, _ time.Time) {
		// Offset i by the start time, so that each run writes different values. kube-apiserver skips a write that
		// changes nothing.
		if err := call(ctx, int(begin.UnixMilli())+i); err != nil {
			fail(err)
		}
		n.Add(1)
	})
	return int(n.Load()), context.Cause(ctx)
}

func measureCalls(ctx context.Context, t *turn, api *apiserver.Server, store process.Cluster) error {
	if _, err := callAt(ctx, apiRate, t.warmup, api.Mixed); err != nil {
		return err
	}
	if err := store.ResetPeak(); err != nil {
		return err
	}
	var g errgroup.Group
	g.Go(func() error { return takeProfile(ctx, store[0], t.profileName("apiserver"), t.measure) })
	var calls int
	usage, _, err := measureUsage(store, func() (err error) {
		calls, err = callAt(ctx, apiRate, t.measure, api.Mixed)
		return err
	})
	if err = errors.Join(err, g.Wait()); err != nil {
		return err
	}
	peak, err := store.PeakBytes()
	t.add(apiCallSheet, fmt.Sprint(t.members), sample{serverCPU: per(usage.CPU, calls), memory: mib(peak)})
	return err
}

func measureReads(ctx context.Context, t *turn, api *apiserver.Server, name string, read apiserver.Call) error {
	secondsBefore, countBefore, err := api.CacheWaits(ctx)
	if err != nil {
		return err
	}
	// In a busy cluster, a read has to wait until the watch cache has caught up with the latest write. To imitate this,
	// start each read just after a write: the renewal of a lease.
	renewed := make(chan struct{})
	var g errgroup.Group
	g.Go(func() error {
		defer close(renewed)
		_, err := callAt(ctx, renewalRate, t.measure/3, func(ctx context.Context, i int) error {
			err := api.Renew(ctx, i)
			select {
			case renewed <- struct{}{}:
			default: // The loop below is busy with an earlier read, so do not trigger another.
			}
			return err
		})
		return err
	})
	var latencies []time.Duration
	for range renewed {
		began := time.Now()
		if err = read(ctx, len(latencies)); err != nil {
			break
		}
		latencies = append(latencies, time.Since(began))
	}
	if err = errors.Join(err, g.Wait()); err != nil {
		return err
	}
	seconds, count, err := api.CacheWaits(ctx)
	slices.Sort(latencies)
	t.add(apiReadSheet, fmt.Sprintf("%d, %s", t.members, name), sample{
		p50: milliseconds(latencies, 0.5), p99: milliseconds(latencies, 0.99), cacheWait: 1000 * (seconds - secondsBefore) / (count - countBefore),
	})
	return err
}
