//go:build linux

package main

import (
	"context"
	"fmt"
	"math/bits"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/fill"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// resourcePrefixes lists the key prefixes of four resources, one for each raft group.
var resourcePrefixes = []string{"/registry/pods/", "/registry/events/", "/registry/leases/", "/registry/configmaps/"}

// describeFill returns a description of the data with which the store is filled.
func (p *plan) describeFill() string {
	order := "about as they sort"
	if p.scatter {
		order = "in no order"
	}
	return fmt.Sprintf("%d MiB of values of %d B, put %s", p.fill>>20, p.value, order)
}

// fillStore writes the benchmark's keys to the server. The last argument is the step between keys: 1 writes all keys,
// and 10 writes every tenth key.
func (t *turn) fillStore(ctx context.Context, server process.Cluster, every int) error {
	return fill.Run(ctx, fill.Config{
		Address: server[0].Address, To: int(t.fill/t.value) / every, Stride: len(resourcePrefixes),
		Key:        func(i int) []byte { return storeKey(i*every, t.scatter) },
		ValueBytes: int(t.value), Seed: byte(every), Progress: t.progress,
	})
}

// storeKey returns key i of the store. Keys sort roughly by i, unless scatter is set.
func storeKey(i int, scatter bool) []byte {
	name := uint64(i)
	if scatter {
		// Scramble the number. Multiplying by an odd constant and reversing the bits are both one-to-one, so the names
		// stay unique.
		name = bits.Reverse64(name * 0x9E3779B97F4A7C15)
	}
	return fmt.Appendf(nil, "%snamespace-%d/%020d", resourcePrefixes[i%len(resourcePrefixes)], i%50, name)
}

// storeSettleTimeout bounds the wait for flushes and LSM compactions after the store has been filled.
const storeSettleTimeout = 2 * time.Minute

// cost holds the resources that the server used for one operation.
type cost struct {
	took, cpu time.Duration
	// startRSS is the resident memory at the start of the operation. Only measureFromIdle measures it.
	startRSS int64
	// peakRSS is the peak resident memory.
	peakRSS int64
}

// measureFromIdle waits until the server has finished its deferred work, and then measures the cost of fn.
func measureFromIdle(server process.Cluster, fn func() error) (cost, error) {
	before, err := idleMemory(server, storeSettleTimeout)
	if err != nil {
		return cost{}, err
	}
	usage, took, err := measureUsage(server, fn)
	if err != nil {
		return cost{}, err
	}
	peak, err := server.PeakBytes()
	return cost{took: took, cpu: usage.CPU, startRSS: before, peakRSS: peak}, err
}

// measureUnderPuts measures the cost of fn while w writes to the server. It also returns the sorted latencies of the
// puts.
func measureUnderPuts(ctx context.Context, server process.Cluster, w openloop.Puts, fn func() error) (cost, []time.Duration, error) {
	conn, err := process.Dial(server[0].Address)
	if err != nil {
		return cost{}, nil, err
	}
	defer conn.Close()
	w.KV = pb.NewKVClient(conn)
	if err := server.ResetPeak(); err != nil {
		return cost{}, nil, err
	}
	writing, stop := context.WithCancel(ctx)
	recorder := openloop.NewRecorder(time.Now(), time.Now().Add(time.Hour))
	wrote := make(chan error, 1)
	go func() { wrote <- w.RunUntil(writing, time.Now(), recorder) }()
	usage, took, err := measureUsage(server, fn)
	stop()
	if err == nil {
		err = <-wrote
	}
	if err != nil {
		return cost{}, nil, err
	}
	peak, err := server.PeakBytes()
	return cost{took: took, cpu: usage.CPU, peakRSS: peak}, recorder.Latencies(), err
}
