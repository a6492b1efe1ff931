//go:build linux

package main

import (
	"context"
	"errors"
	"math"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/pkg/testing/processors"
)

const (
	// isolationMeasure is the default duration of an isolation cell.
	isolationMeasure = 25 * time.Second
	// stormOnset is the beginning of a storm, which does not count. A store may use it to find its disk's limit.
	stormOnset = 5 * time.Second
)

// isolation holds the settings that only the cells of -isolation have.
type isolation struct {
	name string
	// prefix is that of the storm's resource.
	prefix   string
	duration time.Duration
	// hasCompactions is set if the store is compacted as in a long cell.
	hasCompactions bool
	// changesLimit is set if the disks take half as many bytes in the second third of the cell.
	changesLimit bool
}

// isolationCells returns the cells of -isolation. A measure other than 0 replaces their durations.
func isolationCells(measure time.Duration) []cell {
	slow := disk{name: "10MBps", bytesPerSecond: 10e6}
	thin := disk{name: "2MBps", bytesPerSecond: 2e6}
	small := values{name: "1KB", randomBytes: 1000}
	medium := values{name: "10KB", randomBytes: 10_000}
	large := values{name: "16KB", randomBytes: 16_000}
	recorded := values{name: realValues}
	events := func(name string) isolation {
		return isolation{name: name, prefix: corpus.Events, duration: isolationMeasure}
	}
	custom := func(name string) isolation {
		return isolation{name: name, prefix: corpus.CustomResource, duration: isolationMeasure}
	}
	compactions := isolation{name: "compactions", prefix: corpus.CustomResource, duration: longMeasure, hasCompactions: true}
	changing := isolation{name: "changing", prefix: corpus.CustomResource, duration: 90 * time.Second, changesLimit: true}
	cells := []cell{
		{isolation: events("events"), disk: slow, values: large, members: 1, writers: 128},
		{isolation: events("follower"), disk: slow, values: large, members: 3, writers: 128},
		{isolation: custom("iops-follower"), disk: disk{name: "400iops", iops: 400}, values: medium, members: 3},
		{isolation: custom("iops-few"), disk: disk{name: "400iops", iops: 400}, values: medium, members: 3, writers: 32},
		{isolation: events("iops"), disk: disk{name: "500iops", iops: 500}, values: small, members: 1},
		{isolation: custom("custom"), disk: slow, values: medium, members: 1},
		{isolation: custom("real"), disk: slow, values: recorded, members: 1},
		{isolation: custom("real-thin"), disk: thin, values: recorded, members: 1},
		{isolation: compactions, disk: slow, values: medium, members: 1},
		{isolation: changing, disk: slow, values: medium, members: 1},
		{isolation: events("processors"), disk: disk{name: "unlimited"}, values: small, members: 1},
	}
	for i := range cells {
		cells[i].load = storm
		if measure != 0 {
			cells[i].isolation.duration = measure
		}
	}
	return cells
}

func (c cell) isIsolation() bool { return c.isolation.name != "" }

// usesFollower reports whether all clients use one member that does not lead.
func (c cell) usesFollower() bool { return c.isIsolation() && c.members > 1 }

// measuresProcessors reports whether c is the isolation cell without a limit on its disks. Its stores run alone, and get
// no verdict.
func (c cell) measuresProcessors() bool {
	return c.isIsolation() && c.disk == disk{name: c.disk.name}
}

// isolationFigures holds the results that only isolation cells have.
type isolationFigures struct {
	// quietMedian is the highest median of a quiet resource's writes, in milliseconds.
	quietMedian float64
	// watchMedian and watchP99 are like quietMedian and figures.quietP99, until a write arrives at the watch.
	watchMedian, watchP99 float64
	// thirds holds the storm's rate in each third of a cell whose limit changes.
	thirds []float64
	// idleShare is the share of the time in which the machine's processors were idle.
	idleShare float64
}

// measureIsolation runs the storm of an isolation cell.
func (r *run) measureIsolation(ctx context.Context, loaded *resource, quiet *quietClients) (figures, error) {
	loaded.timeout = longRequestTimeout
	timesBefore, err := processors.ReadTimes()
	if err != nil {
		return figures{}, err
	}
	course, result, err := r.runStorm(ctx, loaded)
	if err != nil {
		return figures{}, err
	}
	times, err := processors.ReadTimes()
	if err != nil {
		return figures{}, err
	}
	calls, err := quiet.finish()
	if err != nil {
		return figures{}, err
	}
	f := summarizeStorm(r.cell.isolation, course, calls)
	f.isolation.idleShare = times.IdleShareSince(timesBefore)
	if f.firstFailure == nil {
		f.firstFailure = result.firstFailure
	}
	for _, s := range r.sites {
		if f.firstFailure == nil && r.cell.usesFollower() {
			f.firstFailure = s.checkFollower(ctx)
		}
	}
	if r.plan.keep == "" {
		return f, nil
	}
	return f, os.WriteFile(r.keptPath()+".timeline", course.text(calls), 0o644)
}

// runStorm runs the writers, and beside them the cell's compactions or its changes of the limit.
func (r *run) runStorm(ctx context.Context, loaded *resource) (*timeline, loadResult, error) {
	settings := r.cell.isolation
	if settings.hasCompactions {
		for _, s := range r.sites {
			if err := s.disks.discardFreedBlocks(); err != nil {
				return nil, loadResult{}, err
			}
			stop, err := startCompactions(ctx, s.cluster, settings.duration/compactionIntervals)
			if err != nil {
				return nil, loadResult{}, err
			}
			defer stop()
		}
	}
	course := &timeline{begin: time.Now()}
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return course.sampleDisks(running, &r.sites[0].disks, settings.duration) })
	if settings.changesLimit {
		group.Go(func() error { return r.changeLimit(running, course.begin) })
	}
	result := runWriters(running, course.recording(loaded.write), r.plan.writersIn(r.cell), math.MaxInt64, course.begin.Add(settings.duration))
	return course, result, errors.Join(group.Wait(), ctx.Err())
}

// changeLimit halves the disks' bytes a second after a third of the cell, and restores them after two thirds.
func (r *run) changeLimit(ctx context.Context, begin time.Time) error {
	halved := r.cell.disk
	halved.bytesPerSecond /= 2
	for i, limits := range []disk{halved, r.cell.disk} {
		if err := openloop.SleepUntil(ctx, begin.Add(time.Duration(i+1)*r.cell.isolation.duration/3)); err != nil {
			return err
		}
		if err := r.limit(limits); err != nil {
			return err
		}
	}
	return nil
}

// summarizeStorm returns the figures from the end of the onset to the storm's deadline.
func summarizeStorm(settings isolation, course *timeline, calls []quietCall) figures {
	from := course.begin.Add(stormOnset)
	to := course.begin.Add(settings.duration)
	writes := summarizeQuiet(calls, from, to)
	watches := summarizeQuiet(atWatch(calls), from, to)
	f := figures{
		rate: course.rate(stormOnset, settings.duration), quietP99: milliseconds(writes.p99), slowestResource: writes.slowest,
		failed: countBetween(course.failed, stormOnset, settings.duration), quietFailed: float64(watches.failed),
		isolation: isolationFigures{
			quietMedian: milliseconds(writes.median), watchMedian: milliseconds(watches.median), watchP99: milliseconds(watches.p99),
		},
	}
	if watches.failed > 0 {
		f.firstFailure = errors.New(watches.firstFailure)
	}
	if third := settings.duration / 3; settings.changesLimit {
		// The onset might be longer than the first third of a shortened cell.
		first := course.rate(min(stormOnset, third/2), third)
		f.isolation.thirds = []float64{first, course.rate(third, 2*third), course.rate(2*third, settings.duration)}
	}
	return f
}
