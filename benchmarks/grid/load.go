//go:build linux

package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
)

const (
	// loadPopulation is the number of objects that the load is changing at any time.
	loadPopulation = 500
	// retryDelay is a writer's pause after a failure.
	retryDelay = 100 * time.Millisecond
)

// load is the way in which the writers send their requests.
type load string

const (
	saturated load = "saturated"
	burst     load = "burst"
	storm     load = "storm"
)

// defaultWriters holds the number of requests that each load keeps in flight.
var defaultWriters = map[load]int{saturated: 64, burst: 500, storm: 200}

func parseLoad(name string) (load, error) {
	if defaultWriters[load(name)] == 0 {
		return "", fmt.Errorf("unknown load %q; give saturated, burst or storm", name)
	}
	return load(name), nil
}

// loadSource returns the objects that a cell's load writes. Pods have their own raft group. Secrets and the custom
// resource are in core.
func loadSource(c cell) (objectSource, error) {
	prefix := corpus.Pods
	switch {
	case c.isIsolation():
		prefix = c.isolation.prefix
	case c.load == storm:
		prefix = corpus.CustomResource
	case c.values.randomBytes > 0:
		prefix = "/registry/secrets/"
	}
	if c.values.randomBytes > 0 {
		return randomObjects(prefix, c.values.randomBytes), nil
	}
	originals, err := corpus.Load(prefix)
	return realObjects(originals), err
}

// loadResult counts the requests of a load.
type loadResult struct {
	written, failed int64
	// firstFailure is the error of the first request that failed.
	firstFailure error
}

// runWriters runs writers that each wait for a response before they write again. They send no request after the deadline,
// or beyond maxWrites successful ones. It returns when all requests have ended.
func runWriters(ctx context.Context, write func(context.Context) error, writers int, maxWrites int64, deadline time.Time) loadResult {
	var claimed, written, failed atomic.Int64
	var firstFailure error
	var wg sync.WaitGroup
	isRunning := func() bool { return ctx.Err() == nil && time.Now().Before(deadline) }
	for range writers {
		wg.Go(func() {
			for isRunning() && claimed.Add(1) <= maxWrites {
				for isRunning() {
					err := write(ctx)
					if err == nil {
						written.Add(1)
						break
					}
					if failed.Add(1) == 1 {
						firstFailure = err
					}
					_ = openloop.Sleep(ctx, retryDelay) // isRunning notices the cancellation.
				}
			}
		})
	}
	wg.Wait()
	return loadResult{written.Load(), failed.Load(), firstFailure}
}
