//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/benchmarks/fanout"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// fanoutShape describes one fan-out load: the total number of watchers, the watchers per stream, and the puts per
// second.
type fanoutShape struct{ watchers, perStream, rate int }

func (s fanoutShape) String() string {
	if s.perStream > 1 {
		return fmt.Sprintf("%d on %d streams, %d/s", s.watchers, s.watchers/s.perStream, s.rate)
	}
	return fmt.Sprintf("%d, %d/s", s.watchers, s.rate)
}

var fanoutShapes = []fanoutShape{
	{1, 1, 1000},
	{100, 1, 100},
	{100, 1, 300},
	{100, 1, 1000},
	{1000, 1, 100},
	{1000, 1, 300},
	{1000, 1, 1000},
	{1000, 125, 100}, // 8 streams, like 8 instances of etcd's Go client
	{1000, 125, 300},
	{10_000, 1, 1000},
}

// The columns of the fan-out table.
var (
	perEvent     = &metric{"CPU µs/event"}
	putRate      = &metric{"puts/s"}
	deliveryRate = &metric{"events/s"}
	perResponse  = &metric{"events/response"}
	perWatcher   = &metric{"KiB/watcher"}

	fanoutColumns = []*metric{perEvent, p50, p99, putRate, deliveryRate, perResponse, perWatcher, memory}
)

var fanoutSheet = sheet{
	"fanout", "watchers of one prefix, and one writer of 256 B that aims at a rate",
	"watchers, puts", fanoutColumns,
}

// runFanouts measures each fanoutShape on a new server, so that every measurement begins with the same memory use.
func runFanouts(ctx context.Context, t *turn) error {
	for _, shape := range fanoutShapes {
		if t.watchers != 0 && shape.watchers != t.watchers {
			continue
		}
		if err := runFanout(ctx, t, shape); err != nil {
			return fmt.Errorf("fan-out benchmark %q failed: %w", shape, err)
		}
	}
	return nil
}

func runFanout(ctx context.Context, t *turn, shape fanoutShape) (err error) {
	p := t.plan
	servers, stop, err := t.start(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	server := servers[0]
	if err := server.ResetPeak(); err != nil {
		return err
	}
	idle, err := server.PeakBytes()
	if err != nil {
		return err
	}
	var before, after process.Usage
	var peakWithWatchers, peak int64
	profiled := make(chan error, 1)
	profile := t.profileName(fmt.Sprintf("fanout-%d-%d-%d", shape.watchers, shape.perStream, shape.rate))
	report, err := fanout.Run(ctx, fanout.Config{
		Address: server.Address, Watchers: shape.watchers, PerStream: shape.perStream, Rate: shape.rate, Warmup: p.warmup, Measure: p.measure,
		Watching: func() (err error) {
			peakWithWatchers, err = server.PeakBytes()
			return err
		},
		Begin: func() (err error) {
			go func() { profiled <- takeProfile(ctx, server, profile, p.measure) }()
			before, err = server.Usage()
			return err
		},
		End: func() (err error) {
			after, err = server.Usage()
			if err == nil {
				peak, err = server.PeakBytes()
			}
			return err
		},
	})
	if err != nil {
		return err
	}
	if err := <-profiled; err != nil {
		return err
	}
	delivered := float64(max(report.Delivered, 1))
	seconds := p.measure.Seconds()
	t.add(fanoutSheet, shape.String(), sample{
		perEvent: per(after.CPU-before.CPU, int(report.Delivered)),
		p50:      milliseconds(report.Latencies, 0.5), p99: milliseconds(report.Latencies, 0.99),
		putRate: float64(report.Puts) / seconds, deliveryRate: delivered / seconds,
		perResponse: delivered / float64(max(report.Responses, 1)),
		perWatcher:  float64(peakWithWatchers-idle) / (1 << 10) / float64(shape.watchers),
		memory:      mib(peak),
	})
	return nil
}
