//go:build linux

package main

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

func mustPlan(t *testing.T, args ...string) *plan {
	t.Helper()
	p, err := parsePlan(append([]string{"-bin=new=/new --a", "-bin=etcd=/etcd"}, args...), io.Discard)
	require.NoError(t, err)
	return p
}

func TestPlan(t *testing.T) {
	p := mustPlan(t, "-args=--b")
	require.Equal(t, []store{{name: "etcd", binary: "/etcd", args: []string{}}, {name: "new", binary: "/new", args: []string{"--a", "--b"}}}, p.stores)
	require.True(t, p.isJudged())
	require.Len(t, p.cells, 60+len(threeMemberSample))
	require.Len(t, mustPlan(t, "-cells=/x3").cells, len(threeMemberSample))
	require.False(t, mustPlan(t, "-stores=new").isJudged())

	p = mustPlan(t, "-disks=600iops+60MBps+2ms", "-values=12KB", "-loads=burst", "-members=3")
	limits := disk{"600iops+60MBps+2ms", 600, 60e6, 2 * time.Millisecond}
	require.Equal(t, []cell{{disk: limits, values: values{"12KB", 12000}, load: burst, members: 3}}, p.cells)
	require.Equal(t, 6250, p.cells[0].burstWrites(p.measure))

	for _, bad := range []string{
		"-disks=ssd", "-disks=0iops", "-disks=5", "-values=1MB", "-values=", "-loads=calm", "-cells=nothing", "-cells=(",
		"-stores=old", "-bin=etcd=/other", "-bin=/path", "-measure=0s", "-members=-1", "-parallel=0", "sd", "-name=a", "-save=results -name=../a",
	} {
		_, err := parsePlan(strings.Fields("-bin=etcd=/etcd "+bad), io.Discard)
		require.Error(t, err, bad)
	}
}

func FuzzNames(f *testing.F) {
	f.Add("600iops+60MBps+2ms")
	f.Add("12KB")
	f.Fuzz(func(t *testing.T, name string) {
		if d, err := parseDisk(name); err == nil {
			require.GreaterOrEqual(t, min(d.iops, d.bytesPerSecond, int(d.syncDelay)), 0)
		}
		if v, err := parseValues(name); err == nil && name != realValues {
			require.Positive(t, v.randomBytes)
		}
	})
}

func TestVerdict(t *testing.T) {
	for _, c := range []struct {
		load               load
		rate, p99, etcdP99 float64
		want               string
	}{
		{saturated, 80, 150, 100, ""},
		{saturated, 79, 150, 100, "rate"},
		{saturated, 80, 151, 100, "p99"},
		{burst, 100, 50, 10, ""},
		{burst, 0, 51, 10, "rate p99"},
		{storm, 100, 99, 100, ""},
		{storm, 100, 100, 100, "p99"},
		{storm, 100, 11, 10, "p99"},
	} {
		result := comparison{cell{load: c.load}, figures{rate: c.rate, quietP99: c.p99}, figures{rate: 100, quietP99: c.etcdP99}}
		require.Equal(t, c.want, strings.Join(result.misses(), " "), "%+v", c)
	}
}

func TestLongPlan(t *testing.T) {
	p := mustPlan(t, "-long", "-before=/old", "-args=--b")
	require.Equal(t, longMeasure, p.measure)
	require.Len(t, p.cells, 6)
	require.Equal(t, store{name: earlierStore, binary: "/old", args: []string{}, isEarlier: true}, p.stores[2])

	p = mustPlan(t, "-long", "-measure=5s", "-cells=/x3")
	require.Equal(t, 5*time.Second, p.measure)
	require.Len(t, p.cells, 2)

	_, err := parsePlan([]string{"-bin=etcd=/etcd", "-long", "-disks=sd"}, io.Discard)
	require.ErrorContains(t, err, "-disks does not apply")
}

func TestLongVerdict(t *testing.T) {
	reference := figures{rate: 100, quietP99: 10, long: longFigures{endP99: 8}}
	for _, c := range []struct {
		change func(*figures)
		want   string
	}{
		{func(*figures) {}, ""},
		{func(f *figures) { f.rate = 79 }, "rate"},
		{func(f *figures) { f.quietP99 = 10 }, "p99"},
		{func(f *figures) { f.long.endP99 = 8 }, "end p99"},
		{func(f *figures) { f.quietFailed = 1 }, "failed"},
		{func(f *figures) { f.long.stallSeconds = 0.01 }, "stall"},
		{func(f *figures) { f.long.stallSeconds = math.NaN() }, "stall"},
	} {
		ours := figures{rate: 80, quietP99: 9, long: longFigures{endP99: 7}}
		c.change(&ours)
		require.Equal(t, c.want, strings.Join(comparison{cell{load: saturated, isLong: true}, ours, reference}.misses(), " "))
	}
}

func TestStoresOfLongCellRunTogether(t *testing.T) {
	p := mustPlan(t, "-long")
	var started sync.WaitGroup
	started.Add(len(p.stores))
	var out strings.Builder
	results, err := measureOnce(p, p.cells[0], newTable(&out, p), func(s store) (figures, error) {
		started.Done()
		started.Wait()
		return figures{slowestResource: s.name}, nil
	})
	require.NoError(t, err)
	require.Equal(t, []figures{{slowestResource: "etcd"}, {slowestResource: "new"}}, results)
	require.NotContains(t, out.String(), "%!")
}

func TestIsolationPlan(t *testing.T) {
	p := mustPlan(t, "-isolation", "-before=/old", "-args=--b")
	require.Len(t, p.cells, 11)
	require.Equal(t, store{name: splitStore, binary: "/etcd", args: []string{}, isSplit: true}, p.stores[1])
	require.Equal(t, []bool{false, false, true, true}, []bool{p.hasVerdict(0), p.hasVerdict(1), p.hasVerdict(2), p.hasVerdict(3)})
	names := func(matches func(cell) bool) (all []string) {
		for _, c := range p.cells {
			if matches(c) {
				all = append(all, c.String())
			}
		}
		return all
	}
	require.Equal(t, []string{"follower", "iops-follower", "iops-few"}, names(cell.usesFollower))
	require.Equal(t, []string{"follower", "iops-follower", "iops-few", "iops", "real", "processors"}, names(cell.needsAllProcessors))
	require.Equal(t, []string{"processors"}, names(cell.measuresProcessors))
	require.Equal(t, []string{"compactions", "changing"}, names(func(c cell) bool { return c.isolation.duration != isolationMeasure }))

	p = mustPlan(t, "-isolation", "-measure=6s", "-cells=^compactions$", "-stores=split,new")
	require.Equal(t, 6*time.Second, p.cells[0].isolation.duration)
	require.False(t, p.isJudged())

	for _, bad := range []string{"-long", "-measure=5s", "-measure=0s", "-members=3", "-bin=split=/other"} {
		_, err := parsePlan([]string{"-bin=etcd=/etcd", "-isolation", bad}, io.Discard)
		require.Error(t, err, bad)
	}
}

// atIsolationLimits returns figures that barely meet the limits of an isolation cell, and those of the reference.
func atIsolationLimits() (ours, reference figures) {
	return figures{rate: 80, quietP99: 100, isolation: isolationFigures{quietMedian: 15, watchMedian: 15, watchP99: 200}},
		figures{rate: 100, quietP99: 400, isolation: isolationFigures{watchP99: 800}}
}

func TestIsolationVerdict(t *testing.T) {
	for want, change := range map[string]func(*figures){
		"":          func(*figures) {},
		"rate":      func(f *figures) { f.rate-- },
		"p50":       func(f *figures) { f.isolation.quietMedian++ },
		"p99":       func(f *figures) { f.quietP99++ },
		"watch p50": func(f *figures) { f.isolation.watchMedian++ },
		"watch p99": func(f *figures) { f.isolation.watchP99++ },
		"failed":    func(f *figures) { f.quietFailed++ },
	} {
		ours, reference := atIsolationLimits()
		change(&ours)
		require.Equal(t, want, strings.Join(comparison{isolationCells(0)[0], ours, reference}.misses(), " "))
	}
}

// Neither the aims, split etcds, the store of -before nor the cell without a limit may fail the grid.
func TestIsolationSummary(t *testing.T) {
	p := mustPlan(t, "-isolation", "-before=/old", "-cells=^(custom|real|processors)$")
	good, reference := atIsolationLimits()
	bad := figures{rate: 101, quietP99: 1000}
	comparisons := make([][]comparison, len(p.stores))
	for i, cells := range [][]figures{{reference, reference, reference}, {good, bad, bad}, {good, good, bad}, {bad, bad, bad}} {
		for at, f := range cells {
			comparisons[i] = append(comparisons[i], comparison{p.cells[at], f, reference})
		}
	}
	var out strings.Builder
	require.Zero(t, writeSummaries(&out, p, comparisons))
	require.Contains(t, out.String(), `new meets the limits in 2 of 2 cells.
Aim: within 5 ms (median) and 25 ms (p99) of split etcds. Met in 1 of 2 cells.
  met      custom: writes +0.0 and +0.0 ms, watches +0.0 and +0.0 ms
  not met  real: writes +15.0 and -900.0 ms, watches +15.0 and +200.0 ms
Aim: with real values, 0.8 of the rate of -before. Met in 0 of 1 cells.
  not met  real: 0.79 of 101 writes/s
`)
	comparisons[2][0].ours = bad
	require.Equal(t, 1, writeSummaries(io.Discard, p, comparisons))
}

func TestStormCountsAfterOnset(t *testing.T) {
	const second = time.Second
	course := &timeline{
		begin:       time.Unix(100, 0),
		written:     []time.Duration{0, 5 * second, 10 * second, 11 * second, 29 * second, 30 * second},
		failed:      []time.Duration{second, 6 * second},
		diskSamples: []diskCounters{{}, {operations: 7, bytes: 2e6}},
	}
	calls := []quietCall{
		{Resource: "leases", Due: course.begin, Latency: 2 * second, WatchLatency: 3 * second},
		{Resource: "leases", Due: course.begin.Add(stormOnset), Latency: time.Millisecond, WatchLatency: second},
		{Resource: "pods", Due: course.begin.Add(6 * second), Latency: 2 * time.Millisecond, WatchError: "lost"},
	}
	require.Equal(t, figures{
		rate: 4.0 / 25, quietP99: 2, slowestResource: "pods", failed: 1, quietFailed: 1, firstFailure: errors.New("pods at 1s: lost"),
		isolation: isolationFigures{quietMedian: 2, watchMedian: 10_000, watchP99: 10_000, thirds: []float64{0.2, 0.2, 0.1}},
	}, summarizeStorm(isolation{duration: 30 * second, changesLimit: true}, course, calls))

	_, line, _ := strings.Cut(string(course.text(calls)), "\n")
	require.Equal(t, strings.Fields("0 1 2.00 7 2000 2000 leases 3000 3000 0+0"), strings.Fields(line))
}

func TestWatch(t *testing.T) {
	w := newWatch()
	distant := time.Now().Add(time.Hour)
	var receiving sync.WaitGroup
	defer receiving.Wait()
	receiving.Go(func() {
		_ = w.record(&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{ModRevision: 7}}}}, nil)
	})
	arrival, err := w.await(7, distant)
	require.NoError(t, err)
	require.NotZero(t, arrival)
	_, err = w.await(6, time.Now())
	require.ErrorContains(t, err, "has not arrived")

	require.Error(t, w.record(&pb.WatchResponse{Canceled: true, CancelReason: "too slow"}, nil))
	_, err = w.await(8, distant)
	require.ErrorContains(t, err, "too slow")
	again, err := w.await(7, distant)
	require.NoError(t, err)
	require.Equal(t, arrival, again)
}

func TestMissCountsByMedian(t *testing.T) {
	for _, c := range []struct {
		rates  []float64
		want   float64
		misses int
	}{
		{[]float64{90}, 90, 0},
		{[]float64{10, 95, 85}, 85, 0},
		{[]float64{70, 500, 10}, 70, 1},
	} {
		p := mustPlan(t)
		calls := map[string]int{}
		medians, err := measureCell(p, p.cells[0], newTable(io.Discard, p), func(s store) (figures, error) {
			calls[s.name]++
			if s.name == referenceStore {
				return figures{rate: 100}, nil
			}
			return figures{rate: c.rates[calls[s.name]-1]}, nil
		})
		require.NoError(t, err)
		require.Equal(t, map[string]int{"etcd": len(c.rates), "new": len(c.rates)}, calls)
		require.InDelta(t, c.want, medians[1].rate, 0)
		require.Equal(t, c.misses, writeSummary(io.Discard, "new", []comparison{{p.cells[0], medians[1], medians[0]}}))
	}
}

func TestFailedQuietCallIsSlow(t *testing.T) {
	from := time.Unix(100, 0)
	to := from.Add(time.Second)
	calls := []quietCall{
		{Resource: "leases", Due: from.Add(-1), Latency: time.Hour, Error: "early"},
		{Resource: "leases", Due: from, Latency: time.Second},
		{Resource: "pods", Due: to, Latency: time.Millisecond, Error: "refused"},
		{Resource: "nodes", Due: to.Add(1), Latency: time.Hour},
	}
	want := quietResult{
		slowest: "pods", p99: requestTimeout, median: requestTimeout, leaseMedian: time.Second, leaseP99: time.Second,
		failed: 1, firstFailure: "pods at 1s: refused",
	}
	require.Equal(t, want, summarizeQuiet(calls, from, to))
}

func TestBurstRepeatsFailedWrites(t *testing.T) {
	refusal := errors.New("refused")
	var calls atomic.Int64
	write := func(context.Context) error {
		if calls.Add(1) <= 3 {
			return refusal
		}
		return nil
	}
	require.Equal(t, loadResult{100, 3, refusal}, runWriters(t.Context(), write, 8, 100, time.Now().Add(time.Hour)))
}

func TestRandomValues(t *testing.T) {
	for _, size := range []int{1001, 10000} {
		source := randomObjects("/registry/secrets/", size)
		random := rand.New(rand.NewPCG(1, 0))
		var compressed bytes.Buffer
		writer, err := flate.NewWriter(&compressed, flate.DefaultCompression)
		require.NoError(t, err)
		for _, o := range []*object{source(random), source(random)} {
			for version := range o.versions {
				value := o.value(version)
				require.Len(t, value, size)
				_, err := writer.Write(value)
				require.NoError(t, err)
			}
		}
		require.NoError(t, writer.Close())
		require.GreaterOrEqual(t, compressed.Len(), 2*randomVersions*size)
	}
}
