//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
)

const (
	// settleDuration is the time for which only the quiet resources are written to the limited disk. A burst waits for
	// calmDuration instead.
	settleDuration = 300 * time.Millisecond
	calmDuration   = 2 * time.Second
	// burstTimeoutFactor limits the duration of a burst, as a multiple of plan.measure.
	burstTimeoutFactor = 2
)

// run is the measurement of one store in one cell. It has new disks and new clusters.
type run struct {
	plan   *plan
	cell   cell
	store  store
	source objectSource

	// sites holds the load's cluster. For split etcds, the cluster of the quiet resources follows.
	sites []*site
}

// execute sets everything up, measures, and removes everything again.
func (r *run) execute(ctx context.Context) (result figures, err error) {
	r.sites = []*site{{}}
	if r.store.isSplit {
		r.sites = append(r.sites, &site{})
	}
	defer func() {
		for _, s := range r.sites {
			err = errors.Join(err, s.remove())
		}
	}()
	for _, s := range r.sites {
		if err := s.start(ctx, r.plan.dir, r.cell, r.store); err != nil {
			return figures{}, err
		}
	}
	quiet, err := startQuietClients(r.sites[len(r.sites)-1].endpoints(), r.cell.load, r.cell.isIsolation())
	if err != nil {
		return figures{}, err
	}
	defer quiet.kill()
	loaded, err := dialResource(r.sites[0].endpoints(), r.source, loadPopulation, 0)
	if err != nil {
		return figures{}, err
	}
	defer loaded.close()
	if err := r.prepare(ctx, loaded, quiet); err != nil {
		return figures{}, err
	}
	measure := r.measure
	if r.cell.isLong {
		measure = r.measureLong
	} else if r.cell.isIsolation() {
		measure = r.measureIsolation
	}
	if result, err = measure(ctx, loaded, quiet); err != nil {
		return figures{}, err
	}
	return result, r.keepFiles(ctx)
}

// limit applies the limits to the disks of all clusters.
func (r *run) limit(limits disk) error {
	for _, s := range r.sites {
		if err := s.disks.limit(limits); err != nil {
			return err
		}
	}
	return nil
}

// prepare nearly fills Pebbledash's memtable, so that the load has to pay for a flush. Then it limits the disks.
func (r *run) prepare(ctx context.Context, loaded *resource, quiet *quietClients) error {
	if err := loaded.prefill(ctx, r.plan.prefillMiB<<20); err != nil {
		return err
	}
	if err := quiet.waitUntilWriting(); err != nil {
		return err
	}
	for _, s := range r.sites {
		if err := s.disks.sync(); err != nil {
			return err
		}
	}
	if err := r.limit(r.cell.disk); err != nil {
		return err
	}
	if r.cell.load == burst {
		return openloop.Sleep(ctx, calmDuration)
	}
	return openloop.Sleep(ctx, settleDuration)
}

// measure runs the load. The time ends with the last response, because a slow disk answers in a few large batches.
func (r *run) measure(ctx context.Context, loaded *resource, quiet *quietClients) (figures, error) {
	duration := r.plan.measure
	maxWrites := int64(math.MaxInt64)
	if r.cell.load == burst {
		maxWrites = int64(r.cell.burstWrites(duration))
		duration *= burstTimeoutFactor
	}
	flushesBefore := r.memTableFlushes(ctx)
	before, err := r.sites[0].disks.counters()
	if err != nil {
		return figures{}, err
	}
	begin := time.Now()
	result := runWriters(ctx, loaded.write, r.plan.writersIn(r.cell), maxWrites, begin.Add(duration))
	end := time.Now()
	after, err := r.sites[0].disks.counters()
	if err := errors.Join(err, ctx.Err()); err != nil {
		return figures{}, err
	}
	flushesAfter := r.memTableFlushes(ctx)
	calls, err := quiet.finish()
	if err != nil {
		return figures{}, err
	}
	summary := summarizeQuiet(calls, begin, end)
	writes := float64(max(result.written, 1))
	return figures{
		rate:            float64(result.written) / end.Sub(begin).Seconds(),
		quietP99:        milliseconds(summary.p99),
		slowestResource: summary.slowest,
		leaseMedian:     milliseconds(summary.leaseMedian),
		leaseP99:        milliseconds(summary.leaseP99),
		failed:          float64(result.failed),
		quietFailed:     float64(summary.failed),
		firstFailure:    result.firstFailure,
		operations:      (after.operations - before.operations) / writes,
		bytes:           (after.bytes - before.bytes) / writes,
		diskFlushes:     (after.flushes - before.flushes) / writes,
		memTableFlushes: flushesAfter - flushesBefore,
	}, nil
}

// measureLong runs the load of a long cell, beside compactions.
func (r *run) measureLong(ctx context.Context, loaded *resource, quiet *quietClients) (figures, error) {
	if err := r.sites[0].disks.discardFreedBlocks(); err != nil {
		return figures{}, err
	}
	loaded.timeout = longRequestTimeout
	duration := r.plan.measure
	var result loadResult
	var begin, end time.Time
	long, err := attend(ctx, r.sites[0].cluster, duration/compactionIntervals, func() {
		begin = time.Now()
		result = runWriters(ctx, loaded.write, r.plan.writersIn(r.cell), math.MaxInt64, begin.Add(duration))
		end = time.Now()
	})
	if err := errors.Join(err, ctx.Err()); err != nil {
		return figures{}, err
	}
	calls, err := quiet.finish()
	if err != nil {
		return figures{}, err
	}
	// The load dwindles after its deadline, so later calls do not count for the latency.
	deadline := begin.Add(duration)
	whole := summarizeQuiet(calls, begin, deadline)
	last := summarizeQuiet(calls, deadline.Add(-duration/endFraction), deadline)
	all := summarizeQuiet(calls, begin, end)
	long.quietMedian = milliseconds(whole.median)
	long.endMedian = milliseconds(last.median)
	long.endP99 = milliseconds(last.p99)
	f := figures{
		rate: float64(result.written) / end.Sub(begin).Seconds(), quietP99: milliseconds(whole.p99), slowestResource: whole.slowest,
		failed: float64(result.failed), quietFailed: float64(all.failed), firstFailure: result.firstFailure, long: long,
	}
	if all.failed > 0 {
		f.firstFailure = errors.New(all.firstFailure)
	}
	return f, nil
}

// memTableFlushes returns the number of flushes that the first member has finished. It returns NaN if that is unknown,
// as for etcd.
func (r *run) memTableFlushes(ctx context.Context) float64 {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	metrics, err := r.sites[0].cluster[0].Get(ctx, "/metrics")
	if err != nil {
		return math.NaN()
	}
	_, rest, _ := strings.Cut(string(metrics), "\npebbledash_engine_flushes_total{database=\"state\"} ")
	text, _, _ := strings.Cut(rest, "\n")
	flushes, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return math.NaN()
	}
	return flushes
}

// keptPath returns the beginning of the paths of the files that -keep asks for.
func (r *run) keptPath() string {
	return filepath.Join(r.plan.keep, strings.ReplaceAll(fmt.Sprintf("%s-%s", r.cell, r.store.name), "/", "-"))
}

// keepFiles copies the members' logs and metrics, if the plan asks for that. A later run of the cell overwrites them.
func (r *run) keepFiles(ctx context.Context) error {
	if r.plan.keep == "" {
		return nil
	}
	suffixes := []string{"", "-quiet"}
	for i, s := range r.sites {
		if err := s.keepFiles(ctx, r.keptPath()+suffixes[i]); err != nil {
			return err
		}
	}
	return nil
}
