//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// turn is one run of a benchmark against one server.
type turn struct {
	*plan
	resultSet *resultSet
	// repetition is 0 for the first run against this server, 1 for the second, and so on.
	repetition int
	// peerIndex is the server's index in plan.peers.
	peerIndex int
	// dir is the directory for the servers' data. It does not exist until turn.start creates it.
	dir      string
	progress io.Writer

	starts int // how many times turn.start has been called
}

// inTurn returns a function that runs the given measurement against each server, one at a time.
func inTurn(measure func(context.Context, *turn) error) func(context.Context, []*turn) error {
	return func(ctx context.Context, turns []*turn) error {
		for _, t := range turns {
			fmt.Fprintf(t.progress, "  %s\n", t.peer().name)
			if err := measure(ctx, t); err != nil {
				return fmt.Errorf("%s: %w", t.peer().name, err)
			}
		}
		return nil
	}
}

func (t *turn) peer() peer { return t.peers[t.peerIndex] }

func (t *turn) add(s sheet, row string, one sample) { t.resultSet.add(s, row, t.peerIndex, one) }

// start launches the server in an empty directory. The given flags are added to the server's command line. The returned
// function stops the server and removes the directory.
func (t *turn) start(ctx context.Context, extraArgs ...string) (server process.Cluster, stop func() error, err error) {
	return t.startWith(ctx, process.Options{Args: extraArgs})
}

func (t *turn) startWith(ctx context.Context, o process.Options) (server process.Cluster, stop func() error, err error) {
	t.starts++
	dir := filepath.Join(t.dir, fmt.Sprint(t.starts))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, nil, err
	}
	o.Args = slices.Concat(o.Args, t.peer().args)
	if t.profiles != "" {
		o.Args = append([]string{"--enable-pprof"}, o.Args...)
	}
	server, err = process.Start(ctx, t.peer().binary, dir, t.members, o)
	if err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(dir))
	}
	return server, func() error { return errors.Join(server.Stop(), os.RemoveAll(dir)) }, nil
}

// maxQuota returns the flag for the largest quota: the recommended 8 GiB for etcd, and no limit for other servers.
func (t *turn) maxQuota() string {
	if process.IsEtcd(t.peer().binary) {
		return "--quota-backend-bytes=8589934592"
	}
	return "--quota-backend-bytes=-1"
}

// settleTimeout bounds the wait for a server to finish its deferred work.
const settleTimeout = 10 * time.Second

// settle waits until the server is idle, but no longer than the given timeout.
func settle(server process.Cluster, timeout time.Duration) (process.Usage, error) {
	const (
		interval = 250 * time.Millisecond
		idle     = 0.04
	)
	for end := time.Now().Add(timeout); ; {
		before, err := server.Usage()
		if err != nil {
			return process.Usage{}, err
		}
		time.Sleep(interval)
		after, err := server.Usage()
		if err != nil {
			return process.Usage{}, err
		}
		if (after.CPU-before.CPU).Seconds() < idle*interval.Seconds() || time.Now().After(end) {
			return after, nil
		}
	}
}

// idleMemory waits until the server is idle, and returns its resident memory. It also resets the peak memory.
func idleMemory(server process.Cluster, timeout time.Duration) (int64, error) {
	if _, err := settle(server, timeout); err != nil {
		return 0, err
	}
	if err := server.ResetPeak(); err != nil {
		return 0, err
	}
	return server.RSSBytes()
}

// settledOnDisk waits until the server is idle, and returns its usage and its size on disk.
func settledOnDisk(server process.Cluster) (process.Usage, int64, error) {
	usage, err := settle(server, settleTimeout)
	if err != nil {
		return process.Usage{}, 0, err
	}
	space, err := server.DiskBytes()
	return usage, space, err
}

// measureUsage calls fn, and returns the server's resource usage and the elapsed time.
func measureUsage(server process.Cluster, fn func() error) (process.Usage, time.Duration, error) {
	before, err := server.Usage()
	if err != nil {
		return process.Usage{}, 0, err
	}
	began := time.Now()
	if err := fn(); err != nil {
		return process.Usage{}, 0, err
	}
	took := time.Since(began)
	after, err := server.Usage()
	return after.Since(before), took, err
}

// milliseconds returns the quantile q of the sorted durations, in milliseconds. It returns NaN if there are none.
func milliseconds(sorted []time.Duration, q float64) float64 {
	if len(sorted) == 0 {
		return math.NaN()
	}
	return stats.Quantile(sorted, q).Seconds() * 1000
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

// per returns cpu/n in microseconds.
func per(cpu time.Duration, n int) float64 { return cpu.Seconds() * 1e6 / float64(max(n, 1)) }
