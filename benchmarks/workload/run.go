package workload

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// Prepare writes the keys that the "get" workloads will read.
func Prepare(ctx context.Context, conn *grpc.ClientConn) error {
	const clients = 64
	values := randomBytes()
	var next atomic.Int64
	return InParallel(clients, func(n int) error {
		c, _, err := newClient(ctx, Loads[0], conn, n, values)
		if err != nil {
			return err
		}
		c.setFolders(Loads[0], readFolder)
		for i := int(next.Add(1)) - 1; i < readKeys; i = int(next.Add(1)) - 1 {
			if err := c.create(ctx, readValueBytes, i); err != nil {
				return err
			}
		}
		return nil
	})
}

func randomBytes() []byte {
	b := make([]byte, valuesBytes)
	_, _ = crand.Read(b) // It never fails.
	return b
}

// InParallel runs n goroutines, waits for all, and returns the first error.
func InParallel(n int, run func(n int) error) error {
	var all errgroup.Group
	for i := range n {
		all.Go(func() error { return run(i) })
	}
	return all.Wait()
}

// Result describes the operations that ended during the measurement.
type Result struct {
	Ops     int
	Elapsed time.Duration
	// Latencies holds the latency of each operation, sorted.
	Latencies []time.Duration
}

// Config configures Run.
type Config struct {
	Load  Load
	Shape Shape
	// Addresses are the members' addresses. Connections are assigned to them in turn.
	Addresses []string
	// Warmup is how long the load runs before the measurement. The warm-up starts once every client has a response.
	Warmup time.Duration
	// Measure is the length of the measurement. If no operation ends in that time, Run waits for one.
	Measure time.Duration
	// Begin is called just before the measurement, when the load is already running. End is called just after the
	// measurement.
	Begin, End func() error
}

// The phases of a run.
const (
	warming int32 = iota
	measuring
	over
)

// progress is the state that the clients of a run share.
type progress struct {
	phase atomic.Int32
	// firstResponse receives a signal from each client when its first request succeeds.
	firstResponse chan struct{}
	// firstSample receives a signal from each client when it records its first latency.
	firstSample chan struct{}
}

// answerTimeout is how long a run may take in addition to Warmup and Measure.
const answerTimeout = 30 * time.Second

// Run runs a load. It fails if any request fails.
func Run(ctx context.Context, cfg Config) (Result, error) {
	ctx, stop := context.WithTimeout(ctx, cfg.Warmup+cfg.Measure+answerTimeout)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	conns, err := process.DialMany(cfg.Shape.Conns, cfg.Addresses...)
	if err != nil {
		return Result{}, err
	}
	defer process.CloseAll(conns)

	p := &progress{firstResponse: make(chan struct{}, cfg.Shape.Clients), firstSample: make(chan struct{}, cfg.Shape.Clients)}
	var mu sync.Mutex // guards latencies
	var latencies []time.Duration
	values := randomBytes()
	done := make(chan error, 1)
	go func() {
		done <- InParallel(cfg.Shape.Clients, func(n int) error {
			clientLatencies, err := runClient(ctx, cfg.Load, conns[n%len(conns)], n, values, p)
			if err != nil {
				err = fmt.Errorf("client %d: %w", n, err)
				cancel(err) // Stop the other clients.
				return context.Cause(ctx)
			}
			mu.Lock()
			defer mu.Unlock()
			latencies = append(latencies, clientLatencies...)
			return nil
		})
	}()

	elapsed, err := runPhases(ctx, cfg, p)
	p.phase.Store(over)
	if clientErr := <-done; clientErr != nil {
		err = clientErr
	}
	slices.Sort(latencies)
	return Result{Ops: len(latencies), Elapsed: elapsed, Latencies: latencies}, err
}

// runPhases takes a run through its warmup and its measurement. It returns how long the measurement lasted.
func runPhases(ctx context.Context, cfg Config, p *progress) (time.Duration, error) {
	for range cfg.Shape.Clients {
		select {
		case <-p.firstResponse:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	if err := openloop.Sleep(ctx, cfg.Warmup); err != nil {
		return 0, err
	}
	if err := cfg.Begin(); err != nil {
		return 0, err
	}
	begin := time.Now()
	p.phase.Store(measuring)
	err := openloop.Sleep(ctx, cfg.Measure)
	select {
	case <-p.firstSample:
	case <-ctx.Done():
		err = ctx.Err()
	}
	p.phase.Store(over)
	elapsed := time.Since(begin)
	return elapsed, errors.Join(err, cfg.End())
}

// runClient runs one client, and returns the latencies of the operations that ended during the measurement.
func runClient(ctx context.Context, l Load, conn *grpc.ClientConn, n int, values []byte, p *progress) ([]time.Duration, error) {
	_, act, err := newClient(ctx, l, conn, n, values)
	if err != nil {
		return nil, err
	}
	if err := act(ctx); err != nil {
		return nil, err
	}
	p.firstResponse <- struct{}{}
	var latencies []time.Duration
	for {
		begin := time.Now()
		if err := act(ctx); err != nil {
			return nil, err
		}
		switch p.phase.Load() {
		case measuring:
			latencies = append(latencies, time.Since(begin))
			if len(latencies) == 1 {
				p.firstSample <- struct{}{}
			}
		case over:
			return latencies, nil
		}
	}
}
