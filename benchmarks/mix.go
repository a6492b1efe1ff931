//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/mix"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

const (
	// mixMaxP99 is the highest acceptable p99 latency of writes.
	mixMaxP99 = 100 * time.Millisecond
	// mixSampleInterval is the longest time between two samples of a run.
	mixSampleInterval = 10 * time.Second
)

// The tables of the mix benchmark.
var (
	requestRate = &metric{"requests/s"}
	writeRate   = &metric{"writes/s"}
	mixFailures = &metric{"failures"}
	leaseP99    = &metric{"lease p99 ms"}
	mostNodes   = &metric{"nodes"}
	clientCores = &metric{"client cores"}
	diskReads   = &metric{"read MB/s"}
	diskWrites  = &metric{"written MB/s"}
	syncRate    = &metric{"log syncs/s"}
	wakeUps     = &metric{"wake-ups/op"}

	mixColumns = []*metric{
		writeRate, serverCPU, p50, p99, worst, leaseP99, mixFailures, cores, clientCores, memory, disk, diskReads, diskWrites, syncRate, wakeUps,
	}
	mixSheet     = sheet{"mix", "the writes of a cluster, from when each was due", "members, nodes, share", mixColumns}
	mixKindSheet = sheet{"mix-kinds", "by kind of request", "load, kind", []*metric{p50, p99, worst, requestRate}}
	mixMostSheet = sheet{
		"mix-most", fmt.Sprintf("the most nodes without a failure, and with a p99 of %v at most", mixMaxP99), "members", []*metric{mostNodes},
	}
	choreSheet = sheet{"chores", "single operations, without other load", "store, operation", []*metric{tookSeconds, cpuSeconds}}
)

// mixStore is the store below the simulated kube-apiservers.
type mixStore struct {
	*turn
	objects *mix.Cluster
	// all holds every server.
	all process.Cluster
	// byResource holds one cluster for mix.Nodes and all other resources, and possibly clusters for single resources.
	byResource map[string]process.Cluster
	resources  []string
}

// withMixStore calls fn with an empty store that uses mutual TLS.
func withMixStore(ctx context.Context, t *turn, fn func(*mixStore) error) (err error) {
	// The clients share the processors with the store, so let them collect their garbage less often.
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	s := &mixStore{turn: t, byResource: map[string]process.Cluster{}, resources: []string{mix.Nodes}}
	if s.objects, err = mix.NewCluster(s.dial); err != nil {
		return err
	}
	if t.peer().overrides {
		s.resources = append(s.resources, mix.Events, mix.Leases, mix.Pods)
	}
	for _, resource := range s.resources {
		cluster, stop, startErr := t.startWith(ctx, process.Options{Args: []string{t.maxQuota()}, TLS: true, MemoryBytes: t.memoryMiB << 20})
		if startErr != nil {
			return startErr
		}
		defer func() { err = errors.Join(err, stop()) }()
		s.all = append(s.all, cluster...)
		s.byResource[resource] = cluster
	}
	return fn(s)
}

// dial implements mix.Dialer. Each kube-apiserver uses one member.
func (s *mixStore) dial(apiServer int, resource string) (*grpc.ClientConn, error) {
	cluster, ok := s.byResource[resource]
	if !ok {
		cluster = s.byResource[mix.Nodes]
	}
	return cluster[apiServer%len(cluster)].Dial()
}

// runMix grows one store through the sizes in t.nodes, and measures each at the rates in t.shares. It stops at the first
// load that is not served in time.
func runMix(ctx context.Context, t *turn) error {
	return withMixStore(ctx, t, func(s *mixStore) error {
		most := 0
		name := ""
		restartAt := t.measure * 3 / 4
		if len(t.shares) > 1 {
			restartAt = 0 // The first lists of a large store outlast a step of the search.
		}
	search:
		for _, nodes := range t.nodes {
			for _, share := range t.shares {
				name = fmt.Sprintf("%d, %d, %g", t.members, nodes, share)
				w := mix.OfNodes(nodes, share)
				if w.IsEncrypted = t.isEncrypted; w.IsEncrypted {
					name += ", encrypted"
				}
				report, err := s.measureLoad(ctx, mixSheet, name, w, restartAt)
				if err != nil {
					return fmt.Errorf("the run with %d nodes failed: %w", nodes, err)
				}
				if !meetsMixSLO(report) {
					break search
				}
			}
			most = nodes
		}
		if len(t.nodes) > 1 {
			t.add(mixMostSheet, fmt.Sprint(t.members), sample{mostNodes: float64(most)})
		}
		if t.members > 1 || t.peer().overrides || len(t.shares) > 1 {
			return nil
		}
		return s.measureRecovery(ctx, name)
	})
}

func meetsMixSLO(r *mix.Report) bool {
	return r.Failures == 0 && milliseconds(r.Latencies[mix.Write], 0.99) <= mixMaxP99.Seconds()*1000
}

// chore measures one operation.
func (s *mixStore) chore(name string, fn func() error) error {
	if _, err := settle(s.all, settleTimeout); err != nil {
		return err
	}
	usage, took, err := measureUsage(s.all, fn)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	fmt.Fprintf(s.progress, "    %s: %.2f s, %.2f s of CPU\n", name, took.Seconds(), usage.CPU.Seconds())
	s.add(choreSheet, name, sample{tookSeconds: took.Seconds(), cpuSeconds: usage.CPU.Seconds()})
	return nil
}

// compactFully compacts all clusters at their current revision, and waits until the old versions are deleted.
func (s *mixStore) compactFully(ctx context.Context) error {
	for _, cluster := range s.byResource {
		conn, err := cluster[0].Dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		kv := pb.NewKVClient(conn)
		if err := compactAll(ctx, kv); err != nil {
			return err
		}
		// kube-apiserver writes this key too. It gives the next compaction a higher revision.
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("compact_rev_key")}); err != nil {
			return err
		}
	}
	return nil
}

// measureLoad fills the store for a workload, and measures that workload.
func (s *mixStore) measureLoad(ctx context.Context, to sheet, name string, w mix.Workload, restartAt time.Duration) (*mix.Report, error) {
	if err := s.chore(name+", filling", func() error { return s.objects.Grow(ctx, w) }); err != nil {
		return nil, err
	}
	if err := s.chore(name+", first compaction", func() error { return s.compactFully(ctx) }); err != nil {
		return nil, err
	}
	if _, err := idleMemory(s.all, settleTimeout); err != nil {
		return nil, err
	}
	profiles := s.profileMembers(ctx, s.all, to.name)
	line := &timeline{servers: s.all, progress: s.progress}
	report, err := s.objects.Run(ctx, mix.Config{
		Workload: w, Warmup: s.warmup, Measure: s.measure, Stores: s.resources, RestartAt: restartAt,
		Sample:  func(writes []time.Duration) error { return line.add(ctx, writes) },
		Samples: 4 * int(1+(s.measure-1)/(4*mixSampleInterval)),
	})
	if err = errors.Join(err, profiles.Wait()); err != nil {
		return nil, err
	}
	if report.Failures > 0 {
		fmt.Fprintf(s.progress, "    %d failures; the first: %v\n", report.Failures, report.FirstFailure)
	}
	last := len(line.points) - 1
	row := line.between(0, last)
	// Compactions lag behind the writes, so only the second half has its full share of them. The lists of a restart would
	// weigh the more, the shorter the run is.
	row[serverCPU] = line.between(last/2, int(time.Duration(last)*cmp.Or(restartAt, s.measure)/s.measure))[serverCPU]
	peak, err := s.all.PeakBytes()
	row[memory] = mib(peak)
	row[mixFailures] = float64(report.Failures)
	row[leaseP99] = milliseconds(report.Latencies[mix.Leases], 0.99)
	s.add(to, name, withLatencies(row, report.Latencies[mix.Write]))
	for _, kind := range mix.Kinds[1:] {
		if all := report.Latencies[kind]; len(all) > 0 {
			s.add(mixKindSheet, name+", "+string(kind), withLatencies(sample{requestRate: float64(len(all)) / s.measure.Seconds()}, all))
		}
	}
	if s.plot != "" && s.peerIndex == 0 {
		err = errors.Join(err, line.draw(s.plot))
	}
	return report, err
}

func withLatencies(s sample, sorted []time.Duration) sample {
	s[p50] = milliseconds(sorted, 0.5)
	s[p99] = milliseconds(sorted, 0.99)
	s[worst] = milliseconds(sorted, 1)
	return s
}

// measureRecovery kills and restarts a single member, and then gives it a second one.
func (s *mixStore) measureRecovery(ctx context.Context, name string) error {
	server := s.all[0]
	if err := errors.Join(server.Kill(), server.Start(ctx)); err != nil {
		return err
	}
	s.add(choreSheet, name+", restart after kill -9", sample{tookSeconds: server.StartupTime.Seconds()})
	conn, err := server.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	err = s.chore(name+", first count of events", func() error {
		_, err := mix.CountOf(ctx, conn, mix.Events)
		return err
	})
	if err != nil {
		return err
	}
	return s.chore(name+", adding a member", func() error { return server.AddAndKillMember(ctx) })
}
