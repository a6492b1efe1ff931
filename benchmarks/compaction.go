//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/fill"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

const (
	compactedKeys  = 10_000
	compactedValue = 1 << 10
	// compactionWrites is the number of puts per second during a compaction.
	compactionWrites = 500
	// steadyClients and steadyConns are the numbers of clients and connections in runSteady.
	steadyClients = 64
	steadyConns   = 8
	// steadyCompactions is the number of compactions in runSteady. They are evenly spaced among the puts.
	steadyCompactions = 10
)

// The tables of the compaction benchmark.
var (
	compactSeconds = &metric{"compaction s"}

	compactionSheet = sheet{
		"compaction", fmt.Sprintf("a writer of %d puts a second of 1 KiB, from when each was due", compactionWrites),
		"beside",
		[]*metric{p50, p99, worst, compactSeconds, cores, memory},
	}
	steadySheet = sheet{
		"steady", fmt.Sprintf("puts of %d clients, all but the latest compacted %d times meanwhile", steadyClients, steadyCompactions),
		"values",
		[]*metric{perByte, serverCPU, rate, disk},
	}
)

// runCompaction measures a writer's latency during a compaction. It then measures the write amplification over many
// puts and compactions.
func runCompaction(ctx context.Context, t *turn) error {
	if err := runCompactionLatency(ctx, t); err != nil {
		return err
	}
	pods, err := corpus.LoadPopulation(corpus.Pods)
	if err != nil {
		return err
	}
	for _, v := range []struct {
		name  string
		value func(i int) []byte
	}{
		{"random, 1 KiB", randomValue},
		{"real pods", func(i int) []byte { return pods.Value(i%compactedKeys, i/compactedKeys) }},
	} {
		if err := runSteady(ctx, t, v.name, v.value); err != nil {
			return fmt.Errorf("compaction benchmark (values: %s) failed: %w", v.name, err)
		}
	}
	return nil
}

// randomValue returns the value for put number i. The values all differ, so they cannot be compressed together.
func randomValue(i int) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], uint64(i))
	value := make([]byte, compactedValue)
	_, _ = rand.NewChaCha8(seed).Read(value) // It never fails.
	return value
}

func compactedKey(i int) []byte {
	return fmt.Appendf(nil, "/registry/pods/default/pod-%08d", i%compactedKeys)
}

func runCompactionLatency(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	err = fill.Run(ctx, fill.Config{
		Address: server[0].Address, To: t.revisions, Key: compactedKey, ValueBytes: compactedValue, Progress: t.progress,
	})
	if err != nil {
		return err
	}
	if _, err := settle(server, settleTimeout); err != nil {
		return err
	}
	conn, err := process.Dial(server[0].Address)
	if err != nil {
		return err
	}
	defer conn.Close()
	kv := pb.NewKVClient(conn)
	one, err := measureWriterDuring(ctx, server, func() error { return openloop.Sleep(ctx, t.measure) })
	if err != nil {
		return err
	}
	t.add(compactionSheet, "nothing", one)
	var took time.Duration
	one, err = measureWriterDuring(ctx, server, func() error {
		began := time.Now()
		if err := compactAll(ctx, kv); err != nil {
			return err
		}
		took = time.Since(began)
		// Keep measuring after Compact returns, because the server may continue its work in the background.
		return openloop.Sleep(ctx, max(0, t.measure-took))
	})
	if err != nil {
		return err
	}
	one[compactSeconds] = took.Seconds()
	t.add(compactionSheet, count(t.revisions)+" versions", one)
	return nil
}

// compactAll compacts at the current revision, and returns when the old versions are deleted.
func compactAll(ctx context.Context, kv pb.KVClient) error {
	r, err := kv.Range(ctx, &pb.RangeRequest{Key: compactedKey(0), CountOnly: true})
	if err != nil {
		return err
	}
	_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: r.Header.Revision, Physical: true})
	return err
}

// measureWriterDuring measures the latency of a writer while fn runs.
func measureWriterDuring(ctx context.Context, server process.Cluster, fn func() error) (sample, error) {
	w := openloop.Puts{Rate: compactionWrites, Keys: compactedKeys, Key: compactedKey, ValueBytes: compactedValue}
	c, latencies, err := measureUnderPuts(ctx, server, w, fn)
	return sample{
		p50: milliseconds(latencies, 0.5), p99: milliseconds(latencies, 0.99), worst: milliseconds(latencies, 1),
		cores: c.cpu.Seconds() / c.took.Seconds(), memory: mib(c.peakRSS),
	}, err
}

// runSteady sends many puts, with periodic compactions. It counts the bytes written to disk until the server is
// idle again.
func runSteady(ctx context.Context, t *turn, name string, value func(i int) []byte) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	conns, err := process.DialMany(steadyConns, server[0].Address)
	if err != nil {
		return err
	}
	defer process.CloseAll(conns)
	before, err := server.Usage()
	if err != nil {
		return err
	}
	began := time.Now()
	valueBytes, err := putAndCompact(ctx, t.puts, conns, value)
	if err != nil {
		return err
	}
	took := time.Since(began)
	after, space, err := settledOnDisk(server)
	if err != nil {
		return err
	}
	t.add(steadySheet, name, sample{
		perByte:   float64(after.WrittenBytes-before.WrittenBytes) / float64(valueBytes),
		serverCPU: per(after.CPU-before.CPU, t.puts), rate: float64(t.puts) / took.Seconds(), disk: mib(space),
	})
	return nil
}

// putAndCompact returns the bytes of all values.
func putAndCompact(ctx context.Context, puts int, conns []*grpc.ClientConn, value func(i int) []byte) (int64, error) {
	var next, valueBytes atomic.Int64
	interval := max(1, puts/steadyCompactions)
	err := workload.InParallel(steadyClients, func(c int) (err error) {
		kv := pb.NewKVClient(conns[c%len(conns)])
		for i := int(next.Add(1)) - 1; i < puts && err == nil; i = int(next.Add(1)) - 1 {
			put := &pb.PutRequest{Key: compactedKey(i * 7919), Value: value(i)}
			valueBytes.Add(int64(len(put.Value)))
			_, err = kv.Put(ctx, put)
			if err == nil && i%interval == interval-1 {
				err = compactAll(ctx, kv)
			}
		}
		return err
	})
	return valueBytes.Load(), err
}
