//go:build linux

package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// timeline records the course of a storm.
type timeline struct {
	begin time.Time
	// diskSamples holds the counters of the storm's disks at each full second. Only sampleDisks writes it.
	diskSamples []diskCounters

	mu sync.Mutex // guards the fields below
	// written and failed hold the times after begin at which the storm's writes have ended, in ascending order.
	written, failed []time.Duration
}

// recording returns a function that calls write, and records the result.
func (t *timeline) recording(write func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		err := write(ctx)
		t.mu.Lock()
		defer t.mu.Unlock()
		if err == nil {
			t.written = append(t.written, time.Since(t.begin))
		} else {
			t.failed = append(t.failed, time.Since(t.begin))
		}
		return err
	}
}

// sampleDisks reads the disks' counters once a second, for the given duration.
func (t *timeline) sampleDisks(ctx context.Context, d *disks, duration time.Duration) error {
	for at := time.Duration(0); at <= duration; at += time.Second {
		if err := openloop.SleepUntil(ctx, t.begin.Add(at)); err != nil {
			return err
		}
		counters, err := d.counters()
		if err != nil {
			return err
		}
		t.diskSamples = append(t.diskSamples, counters)
	}
	return nil
}

// countBetween returns the number of sorted times in [from, to).
func countBetween(times []time.Duration, from, to time.Duration) float64 {
	first, _ := slices.BinarySearch(times, from)
	end, _ := slices.BinarySearch(times, to)
	return float64(end - first)
}

// rate returns the storm's successful writes a second in [from, to). REQUIRES: the storm has ended.
func (t *timeline) rate(from, to time.Duration) float64 {
	return countBetween(t.written, from, to) / (to - from).Seconds()
}

// text returns a line for each second, with the quiet calls that were due in it. REQUIRES: the storm has ended.
func (t *timeline) text(calls []quietCall) []byte {
	const columns = "%6v %8s %6s %6s %8s %8s %-6s %9s %11s %6s\n"
	var out bytes.Buffer
	fmt.Fprintf(&out, columns, "second", "writes/s", "MB/s", "IOPS", "p50 ms", "worst ms", "of", "watch p50", "watch worst", "failed")
	watched := atWatch(calls)
	for second := range len(t.diskSamples) - 1 {
		from := time.Duration(second) * time.Second
		to := from + time.Second
		// A resource has fewer than 100 calls in a second, so its p99 is its slowest call.
		writes := summarizeQuiet(calls, t.begin.Add(from), t.begin.Add(to-1))
		watches := summarizeQuiet(watched, t.begin.Add(from), t.begin.Add(to-1))
		before := t.diskSamples[second]
		after := t.diskSamples[second+1]
		fmt.Fprintf(&out, columns, second, fmt.Sprint(t.rate(from, to)),
			stats.Format((after.bytes-before.bytes)/1e6), fmt.Sprintf("%.0f", after.operations-before.operations),
			stats.Format(milliseconds(writes.median)), stats.Format(milliseconds(writes.p99)), writes.slowest,
			stats.Format(milliseconds(watches.median)), stats.Format(milliseconds(watches.p99)),
			fmt.Sprintf("%.0f+%d", countBetween(t.failed, from, to), watches.failed))
	}
	return out.Bytes()
}
