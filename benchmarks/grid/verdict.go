//go:build linux

package main

import (
	"cmp"
	"slices"

	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// These are the limits of a cell.
const (
	minRateRatio = 0.8
	// Outside a storm, a quiet p99 may reach the greater of maxQuietRatio times etcd's, and harmlessQuietMilliseconds.
	maxQuietRatio             = 1.5
	harmlessQuietMilliseconds = 50
	// In an isolation cell, these limit the quiet writes and their watches. The ratio is to the p99 of one etcd.
	maxIsolatedMedianMilliseconds = 15
	maxIsolatedP99Ratio           = 0.25
	// runsAfterMiss is the number of runs by whose median a cell counts if its first run misses.
	runsAfterMiss = 3
)

// figures holds the results of one store in one cell.
type figures struct {
	// rate is the load's successful writes a second.
	rate float64
	// quietP99 is the p99 of slowestResource, in milliseconds.
	quietP99        float64
	slowestResource string
	// leaseMedian and leaseP99 are those of the node leases, in milliseconds. A long cell leaves them out.
	leaseMedian, leaseP99 float64
	// failed counts the load's failed calls.
	failed float64
	// quietFailed counts the failed calls of the quiet resources.
	quietFailed  float64
	firstFailure error
	// operations, bytes and diskFlushes are the work of one member's disk for each write of the load.
	operations, bytes, diskFlushes float64
	// memTableFlushes is NaN for etcd.
	memTableFlushes float64
	// long is set in a long cell, which leaves out the work of the disk and memTableFlushes.
	long longFigures
	// isolation is set in an isolation cell, which leaves out the same figures as a long cell.
	isolation isolationFigures
}

// median returns the median of each figure. REQUIRES: there is an odd number of runs.
func median(runs []figures) figures {
	of := func(figure func(figures) float64) float64 {
		var all []float64
		for _, f := range runs {
			all = append(all, figure(f))
		}
		return stats.Summarize(all).Median
	}
	byLatency := slices.SortedFunc(slices.Values(runs), func(a, b figures) int { return cmp.Compare(a.quietP99, b.quietP99) })
	middle := byLatency[len(runs)/2]
	return figures{
		rate:            of(func(f figures) float64 { return f.rate }),
		quietP99:        middle.quietP99,
		slowestResource: middle.slowestResource,
		leaseMedian:     of(func(f figures) float64 { return f.leaseMedian }),
		leaseP99:        of(func(f figures) float64 { return f.leaseP99 }),
		failed:          of(func(f figures) float64 { return f.failed }),
		quietFailed:     of(func(f figures) float64 { return f.quietFailed }),
		operations:      of(func(f figures) float64 { return f.operations }),
		bytes:           of(func(f figures) float64 { return f.bytes }),
		diskFlushes:     of(func(f figures) float64 { return f.diskFlushes }),
		memTableFlushes: of(func(f figures) float64 { return f.memTableFlushes }),
	}
}

// comparison holds the figures of a store and of the reference in one cell.
type comparison struct {
	cell            cell
	ours, reference figures
}

func (c comparison) rateRatio() float64 { return c.ours.rate / c.reference.rate }

// quietLimit returns the limit on our quiet p99, in milliseconds.
func (c comparison) quietLimit() float64 {
	if c.cell.load == storm || c.cell.isLong {
		return c.reference.quietP99
	}
	return max(maxQuietRatio*c.reference.quietP99, harmlessQuietMilliseconds)
}

// misses names the limits that the store does not meet.
func (c comparison) misses() []string {
	var missed []string
	if c.ours.rate == 0 || c.rateRatio() < minRateRatio {
		missed = append(missed, "rate")
	}
	if c.cell.isIsolation() {
		return append(missed, c.isolationMisses()...)
	}
	// In a storm and in a long cell we must be better than etcd, so a tie misses.
	mustBeBetter := c.cell.load == storm || c.cell.isLong
	if limit := c.quietLimit(); c.ours.quietP99 > limit || (mustBeBetter && c.ours.quietP99 == limit) {
		missed = append(missed, "p99")
	}
	if !c.cell.isLong {
		return missed
	}
	if c.ours.long.endP99 >= c.reference.long.endP99 {
		missed = append(missed, "end p99")
	}
	if c.ours.quietFailed > 0 {
		missed = append(missed, "failed")
	}
	// NaN misses too, because a store that does not show its stalls proves nothing.
	if c.ours.long.stallSeconds != 0 {
		missed = append(missed, "stall")
	}
	return missed
}

// isolationMisses names the limits on the quiet resources that the store does not meet in an isolation cell.
func (c comparison) isolationMisses() []string {
	var missed []string
	for _, figure := range []struct {
		name         string
		value, limit float64
	}{
		{"p50", c.ours.isolation.quietMedian, maxIsolatedMedianMilliseconds},
		{"p99", c.ours.quietP99, maxIsolatedP99Ratio * c.reference.quietP99},
		{"watch p50", c.ours.isolation.watchMedian, maxIsolatedMedianMilliseconds},
		{"watch p99", c.ours.isolation.watchP99, maxIsolatedP99Ratio * c.reference.isolation.watchP99},
		{"failed", c.ours.quietFailed, 0},
	} {
		if figure.value > figure.limit {
			missed = append(missed, figure.name)
		}
	}
	return missed
}
