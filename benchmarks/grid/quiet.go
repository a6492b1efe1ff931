//go:build linux

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
	"github.com/pebbledash/pebbledash/pkg/testing/processors"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// quietRate is the number of writes a second to each quiet resource.
	quietRate = 20
	// quietPopulation is the number of objects that are changing in each quiet resource.
	quietPopulation = 10
	leasesName      = "leases"
)

// quietResource is a resource that gets few writes, with the values of the corpus.
type quietResource struct{ name, prefix string }

// quietResources returns the quiet resources beside a load. Leases and pods have their own raft groups. Nodes share core
// with the storm.
func quietResources(l load) []quietResource {
	resources := []quietResource{{leasesName, corpus.NodeLeases}}
	if l == storm {
		resources = append(resources, quietResource{"pods", corpus.Pods}, quietResource{"nodes", corpus.Nodes})
	}
	return resources
}

// quietCall is one write to a quiet resource.
type quietCall struct {
	Resource string
	Due      time.Time
	// Latency counts from Due.
	Latency time.Duration
	// Error is empty if the write has succeeded.
	Error string
	// WatchLatency counts from Due until the write has arrived at the watch. Only isolation cells have watches.
	WatchLatency time.Duration
	// WatchError is set if the write has succeeded, but has not arrived.
	WatchError string
}

// atWatch returns the calls as their watches saw them. A call has failed if its write has failed or has not arrived.
func atWatch(calls []quietCall) []quietCall {
	watched := make([]quietCall, len(calls))
	for i, call := range calls {
		watched[i] = quietCall{Resource: call.Resource, Due: call.Due, Latency: call.WatchLatency, Error: cmp.Or(call.Error, call.WatchError)}
	}
	return watched
}

// callQuiet writes once to a quiet resource, and waits until the write arrives at w, unless w is nil.
func callQuiet(ctx context.Context, name string, r *resource, w *watch, due time.Time) quietCall {
	revision, err := r.writeRevision(ctx)
	call := quietCall{Resource: name, Due: due, Latency: time.Since(due)}
	if err != nil {
		call.Error = err.Error()
		return call
	}
	if w == nil {
		return call
	}
	arrival, err := w.await(revision, time.Now().Add(requestTimeout))
	if err != nil {
		call.WatchError = err.Error()
		return call
	}
	call.WatchLatency = arrival.Sub(due)
	return call
}

// quietClients is the child process that writes the quiet resources. In the load's process they would wait for Go's
// scheduler behind hundreds of writers.
//
// The child prints "true" when it has written each resource once. When its input ends, it waits for its requests, and
// prints all calls.
type quietClients struct {
	cmd    *exec.Cmd
	exited <-chan struct{}
	input  io.Closer
	output *os.File
	// decoder reads from output.
	decoder *json.Decoder
}

// startQuietClients starts the child. The caller must call kill.
func startQuietClients(to endpoints, l load, watches bool) (*quietClients, error) {
	q := &quietClients{cmd: childCommand(quietCommand, string(l), strconv.FormatBool(watches), to.Dir, strings.Join(to.Addresses, ","))}
	var err error
	if q.input, err = q.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	// StdoutPipe would lose the end of the output when the child exits.
	output, childOutput, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childOutput.Close()
	q.cmd.Stdout = childOutput
	if q.exited, err = subprocess.Launch(q.cmd); err != nil {
		return nil, errors.Join(err, output.Close())
	}
	q.output = output
	q.decoder = json.NewDecoder(output)
	return q, nil
}

func (q *quietClients) waitUntilWriting() error { return q.receive(new(bool)) }

// finish stops the writes, and returns all calls.
func (q *quietClients) finish() (calls []quietCall, err error) {
	if err := q.input.Close(); err != nil {
		return nil, err
	}
	err = q.receive(&calls)
	return calls, err
}

func (q *quietClients) receive(message any) error {
	if err := q.decoder.Decode(message); err != nil {
		return fmt.Errorf("the clients of the quiet resources have failed: %w", err)
	}
	return nil
}

func (q *quietClients) kill() {
	_ = q.cmd.Process.Kill() // It fails if the child has exited.
	<-q.exited
	_ = q.output.Close()
}

// runQuietClients is the main function of the child process.
func runQuietClients(l load, watches bool, to endpoints, input io.Reader, output io.Writer) error {
	if err := processors.RaisePriority(); err != nil {
		return err
	}
	ctx, stopWatches := context.WithCancel(context.Background())
	defer stopWatches()
	sending, stop := context.WithCancel(ctx)
	defer stop()
	var mu sync.Mutex // guards calls
	var calls []quietCall
	var wg sync.WaitGroup
	for i, quiet := range quietResources(l) {
		originals, err := corpus.Load(quiet.prefix)
		if err != nil {
			return err
		}
		seed := uint64(i + 1) // The load has seed 0.
		r, err := dialResource(to, realObjects(originals), quietPopulation, seed)
		if err != nil {
			return err
		}
		defer r.close()
		var w *watch
		if watches {
			if w, err = startWatch(ctx, r.conns[0], quiet.prefix); err != nil {
				return err
			}
		}
		if err := r.write(ctx); err != nil {
			return err
		}
		wg.Go(func() {
			openloop.Run(sending, quietRate, seed, time.Now(), time.Now().AddDate(1, 0, 0), func(_ int, due time.Time) {
				call := callQuiet(ctx, quiet.name, r, w, due)
				mu.Lock()
				defer mu.Unlock()
				calls = append(calls, call)
			})
		})
	}
	encoder := json.NewEncoder(output)
	if err := encoder.Encode(true); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, input); err != nil {
		return err
	}
	stop()
	wg.Wait()
	return encoder.Encode(calls)
}

// quietResult summarises the calls that were due during the load.
type quietResult struct {
	// slowest is the resource with the highest p99.
	slowest string
	p99     time.Duration
	// median is the highest median of a resource.
	median time.Duration
	// leaseMedian and leaseP99 are those of the node leases alone.
	leaseMedian, leaseP99 time.Duration
	failed                int64
	// firstFailure describes the first call that failed.
	firstFailure string
}

func summarizeQuiet(calls []quietCall, from, to time.Time) quietResult {
	var result quietResult
	latencies := map[string][]time.Duration{}
	for _, call := range calls {
		if call.Due.Before(from) || call.Due.After(to) {
			continue
		}
		if call.Error != "" {
			result.failed++
			result.firstFailure = cmp.Or(result.firstFailure, fmt.Sprintf("%s at %.0fs: %s", call.Resource, call.Due.Sub(from).Seconds(), call.Error))
			call.Latency = max(call.Latency, requestTimeout)
		}
		latencies[call.Resource] = append(latencies[call.Resource], call.Latency)
	}
	for name, all := range latencies {
		slices.Sort(all)
		if name == leasesName {
			result.leaseMedian = stats.Quantile(all, 0.5)
			result.leaseP99 = stats.Quantile(all, 0.99)
		}
		result.median = max(result.median, stats.Quantile(all, 0.5))
		if p99 := stats.Quantile(all, 0.99); p99 > result.p99 {
			result.slowest = name
			result.p99 = p99
		}
	}
	return result
}
