//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

const (
	// probeInterval is how often a put is sent to each surviving member.
	probeInterval = 10 * time.Millisecond
	// probeTimeout is the timeout of one put. Puts may overlap.
	probeTimeout = 5 * time.Second
	// failoverTimeout limits the wait for the first successful put after the leader is killed.
	failoverTimeout = time.Minute
	// restartPause is the time between a member's restart and the next kill.
	restartPause = time.Second
)

// The columns of the failover table.
var (
	failoverMedian = &metric{"next write ms"}
	failoverMin    = &metric{"least ms"}
	restartMedian  = &metric{"member back ms"}

	failoverSheet = sheet{
		"failover", "kill -9 of the leader, default timeouts: until the next write is acknowledged, and until the member answers again",
		"kills",
		[]*metric{failoverMedian, failoverMin, worst, restartMedian},
	}
)

// runFailover repeatedly kills and restarts the leader. The number of rounds is t.kills.
func runFailover(ctx context.Context, t *turn) (err error) {
	cluster, stop, err := t.startWith(ctx, process.Options{TLS: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	var failoverTimes, restartTimes []time.Duration
	for i := range t.kills {
		leader, err := cluster.Leader(ctx)
		if err != nil {
			return err
		}
		took, err := killLeader(ctx, cluster, leader)
		if err != nil {
			return fmt.Errorf("failover test %d failed: %w", i+1, err)
		}
		failoverTimes = append(failoverTimes, took)
		if err := leader.Start(ctx); err != nil {
			return err
		}
		restartTimes = append(restartTimes, leader.StartupTime)
		if err := openloop.Sleep(ctx, restartPause); err != nil {
			return err
		}
	}
	slices.Sort(failoverTimes)
	slices.Sort(restartTimes)
	t.add(failoverSheet, fmt.Sprint(t.kills), sample{
		failoverMedian: milliseconds(failoverTimes, 0.5), worst: milliseconds(failoverTimes, 1),
		failoverMin: milliseconds(failoverTimes, 0), restartMedian: milliseconds(restartTimes, 0.5),
	})
	return nil
}

// killLeader kills the leader, and returns the time until a surviving member acknowledges a put.
func killLeader(ctx context.Context, cluster process.Cluster, leader *process.Server) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	var kvs []pb.KVClient
	for _, s := range cluster {
		if s == leader {
			continue
		}
		conn, err := s.Dial()
		if err != nil {
			return 0, err
		}
		defer conn.Close()
		kv := pb.NewKVClient(conn)
		if err := putOnce(ctx, kv); err != nil { // also establishes the connection
			return 0, err
		}
		kvs = append(kvs, kv)
	}
	acknowledged := make(chan time.Time, 1)
	killed := time.Now() // Start timing now. Kill waits for the process to exit, and that time is part of the outage.
	if err := leader.Kill(); err != nil {
		return 0, err
	}
	// Send puts at a fixed rate, so that one put's timeout does not delay the next put.
	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()
	for {
		for _, kv := range kvs {
			go func() {
				if putOnce(ctx, kv) == nil { // Errors are expected while there is no leader.
					select {
					case acknowledged <- time.Now():
					default:
					}
				}
			}()
		}
		select {
		case at := <-acknowledged:
			return at.Sub(killed), nil
		case <-ticker.C:
		case <-ctx.Done():
			return 0, errors.New("timed out waiting for a write to be acknowledged")
		}
	}
}

func putOnce(ctx context.Context, kv pb.KVClient) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("/registry/pods/default/failover"), Value: []byte("x")}, grpc.WaitForReady(true))
	return err
}
