//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"math"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/processors"
)

const (
	// longMeasure is the default duration of a long cell.
	longMeasure = 5 * time.Minute
	// longRequestTimeout limits a request of a long cell's load. It is kube-apiserver's timeout.
	longRequestTimeout = time.Minute
	// A long cell has this many intervals between compactions, which are 30 s by default.
	compactionIntervals = 10
	// The end of a long cell is judged separately. It is this fraction of the cell, a minute by default.
	endFraction = 5

	metricsInterval = 2 * time.Second
	stallMetric     = "pebbledash_engine_write_stall_seconds_total"
	budgetMetric    = "pebbledash_group_inflight_budget_bytes"
)

// longCells returns the cells of -long. Their disks are limited only by bytes, and leave the processors mostly idle.
//
// Once its writes time out, etcd serves next to nothing, and any store is better. So some cells have fewer writers.
func longCells() []cell {
	slower := disk{name: "5MBps", bytesPerSecond: 5e6}
	slow := disk{name: "10MBps", bytesPerSecond: 10e6}
	large := values{name: "100KB", randomBytes: 100_000}
	largest := values{name: "1000KB", randomBytes: 1_000_000}
	return []cell{
		{disk: slow, values: large, load: storm, members: 1, isLong: true},
		{disk: slower, values: large, load: storm, members: 1, isLong: true},
		{disk: slow, values: largest, load: storm, members: 1, isLong: true, writers: 10},
		{disk: slower, values: values{name: realValues}, load: saturated, members: 1, isLong: true},
		{disk: slow, values: large, load: storm, members: 3, isLong: true, writers: 64},
		{disk: slower, values: largest, load: storm, members: 3, isLong: true, writers: 4},
	}
}

// longFigures holds the results that only long cells have.
type longFigures struct {
	// quietMedian is the highest median of a quiet resource, in milliseconds.
	quietMedian float64
	// endMedian and endP99 are like quietMedian and figures.quietP99, for the end of the cell.
	endMedian, endP99 float64
	// stallSeconds is the sum over the members and their databases. It is NaN for etcd.
	stallSeconds float64
	// peakBudgetBytes is the highest budget of any group's pacer. It is NaN for etcd.
	peakBudgetBytes float64
	// compactions counts the compactions that were asked for.
	compactions int
	// idleShare is the share of the time in which the machine's processors were idle.
	idleShare float64
}

// An attendant compacts a store during a long cell, and follows its metrics.
type attendant struct {
	cluster process.Cluster
	kv      pb.KVClient

	// stallSeconds holds the last reading of each member that has the metric.
	stallSeconds    map[*process.Server]float64
	peakBudgetBytes float64
	// compactions is written only by compact, and the fields above only by readMetrics.
	compactions int
}

// attend calls load, and meanwhile compacts the store and follows its metrics. It returns the figures that it knows.
func attend(ctx context.Context, cluster process.Cluster, interval time.Duration, load func()) (f longFigures, err error) {
	conn, err := cluster[0].Dial()
	if err != nil {
		return f, err
	}
	defer conn.Close()
	a := &attendant{cluster: cluster, kv: pb.NewKVClient(conn), stallSeconds: map[*process.Server]float64{}}
	first, err := a.revision(ctx)
	if err != nil {
		return f, err
	}
	a.readMetrics(ctx)
	stalledBefore := a.totalStallSeconds()
	timesBefore, err := processors.ReadTimes()
	if err != nil {
		return f, err
	}

	attending, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { a.compact(attending, first, interval) })
	running.Go(func() {
		for openloop.Sleep(attending, metricsInterval) == nil {
			a.readMetrics(attending)
		}
	})
	load()
	stop()
	running.Wait()

	times, err := processors.ReadTimes()
	a.readMetrics(ctx)
	f = longFigures{
		stallSeconds: a.totalStallSeconds() - stalledBefore, peakBudgetBytes: a.peakBudgetBytes,
		compactions: a.compactions, idleShare: times.IdleShareSince(timesBefore),
	}
	if math.IsNaN(f.stallSeconds) {
		f.peakBudgetBytes = math.NaN()
	}
	return f, err
}

// startCompactions compacts a store at each interval, until the caller calls stop.
func startCompactions(ctx context.Context, cluster process.Cluster, interval time.Duration) (stop func(), err error) {
	conn, err := cluster[0].Dial()
	if err != nil {
		return nil, err
	}
	a := &attendant{cluster: cluster, kv: pb.NewKVClient(conn)}
	first, err := a.revision(ctx)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	compacting, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { a.compact(compacting, first, interval) })
	return func() {
		cancel()
		running.Wait()
		_ = conn.Close()
	}, nil
}

// revision returns the revision that the first member has applied.
func (a *attendant) revision(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, longRequestTimeout)
	defer cancel()
	response, err := a.kv.Range(ctx, &pb.RangeRequest{Key: []byte("compact_rev_key"), Serializable: true})
	return response.GetHeader().GetRevision(), err
}

// compact compacts as kube-apiserver does: at each interval, to the revision that it saw one interval before.
func (a *attendant) compact(ctx context.Context, revision int64, interval time.Duration) {
	for due := time.Now().Add(interval); openloop.SleepUntil(ctx, due) == nil; due = due.Add(interval) {
		current, err := a.revision(ctx)
		if err != nil {
			continue
		}
		timed, cancel := context.WithTimeout(ctx, interval)
		// A compaction that times out behind the load still takes effect, and otherwise the next one does its work.
		_, _ = a.kv.Compact(timed, &pb.CompactionRequest{Revision: revision})
		cancel()
		a.compactions++
		revision = current
	}
}

// readMetrics reads each member's metrics. A member that does not answer keeps its last reading.
func (a *attendant) readMetrics(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, server := range a.cluster {
		text, err := server.Get(ctx, "/metrics")
		if err != nil {
			continue
		}
		samples, err := exposition.Parse(bytes.NewReader(text), func(name string) bool { return name == stallMetric || name == budgetMetric })
		if err != nil || len(samples) == 0 {
			continue
		}
		a.stallSeconds[server] = 0
		for _, sample := range samples {
			if sample.Name == stallMetric {
				a.stallSeconds[server] += sample.Value
			} else {
				a.peakBudgetBytes = max(a.peakBudgetBytes, sample.Value)
			}
		}
	}
}

// totalStallSeconds returns NaN unless each member has a reading.
func (a *attendant) totalStallSeconds() (total float64) {
	for _, server := range a.cluster {
		seconds, ok := a.stallSeconds[server]
		if !ok {
			return math.NaN()
		}
		total += seconds
	}
	return total
}
