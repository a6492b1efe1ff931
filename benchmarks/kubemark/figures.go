//go:build linux

package main

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// figure is a row of a summary table. It computes one number from the result of a run.
type figure struct {
	title string
	of    func(*result) float64
}

// loadFigures lists the rows of a load test's table.
var loadFigures = slices.Concat([]figure{
	{"API calls/s, of all clients", func(r *result) float64 { return sumHistograms(r.requests).Count() / r.took.Seconds() }},
	{"calls/s of the load", func(r *result) float64 { return float64(r.answered) / r.took.Seconds() }},
	{"calls of the load that failed", func(r *result) float64 { return float64(r.failed) }},
}, podFigures, []figure{
	{"the same before the steady load", func(r *result) float64 { return seconds(r.fillStartup, 0.99) }},
	{"processors idle % before the steady load", func(r *result) float64 { return 100 * r.fillIdle }},
	{"processors idle % during it", func(r *result) float64 { return 100 * r.steadyIdle }},
	{"watch lag p50 ms", func(r *result) float64 { return 1000 * seconds(r.lag, 0.5) }},
	{"watch lag p99 ms", func(r *result) float64 { return 1000 * seconds(r.lag, 0.99) }},
}, costFigures, []figure{
	{"cluster start s", func(r *result) float64 { return r.start.Seconds() }},
	{"all pods run s", func(r *result) float64 { return r.fill.Seconds() }},
	{"namespaces removed s", func(r *result) float64 { return r.removal.Seconds() }},
})

// tryFigures lists the rows of the table at the end of -try.
var tryFigures = slices.Concat([]figure{
	{"time s", func(r *result) float64 { return r.took.Seconds() }},
	{"pods started", func(r *result) float64 { return float64(len(r.startup)) }},
}, podFigures, costFigures)

const ordinaryTitle = "the ordinary cluster, from the first new pod to the last rollout; sums over the members"

// ordinaryFigures lists the rows of the table of -ordinary. Those from "time s" on show what load the store really got.
var ordinaryFigures = slices.Concat([]figure{
	{"store CPU s", func(r *result) float64 { return r.storeUsed.CPU.Seconds() }},
	{"store peak RSS MiB", func(r *result) float64 { return mib(r.peakBytes) }},
	{"store written MB", func(r *result) float64 { return float64(r.storeUsed.WrittenBytes) / 1e6 }},
	{"store update mean ms", func(r *result) float64 { return 1000 * r.updates().Mean() }},
}, podFigures, []figure{
	{"time s", func(r *result) float64 { return r.took.Seconds() }},
	{"store writes/s", func(r *result) float64 { return r.writes() / r.took.Seconds() }},
	{"store reads/s", func(r *result) float64 { return (sumHistograms(r.storage).Count() - r.writes()) / r.took.Seconds() }},
	{"pods started", func(r *result) float64 { return float64(len(r.startup)) }},
	{"calls of the load that failed", func(r *result) float64 { return float64(r.failed) }},
	{"kube-apiserver CPU s", func(r *result) float64 { return r.apiUsed.CPU.Seconds() }},
	{"processors idle %, the lower of both phases", func(r *result) float64 { return 100 * min(r.fillIdle, r.steadyIdle) }},
	{"cluster start s", func(r *result) float64 { return r.start.Seconds() }},
})

var podFigures = []figure{
	{"pod start p50 s", func(r *result) float64 { return seconds(r.startup, 0.5) }},
	{"pod start p99 s", func(r *result) float64 { return seconds(r.startup, 0.99) }},
}

var costFigures = []figure{
	{"store requests/s", func(r *result) float64 { return sumHistograms(r.storage).Count() / r.took.Seconds() }},
	{"store request p50 ms", func(r *result) float64 { return 1000 * sumHistograms(r.storage).Quantile(0.5) }},
	{"store request p99 ms", func(r *result) float64 { return 1000 * sumHistograms(r.storage).Quantile(0.99) }},
	{"store update p50 ms", func(r *result) float64 { return 1000 * r.updates().Quantile(0.5) }},
	{"store update p99 ms", func(r *result) float64 { return 1000 * r.updates().Quantile(0.99) }},
	{"store CPU s", ofMembers(func(r *result) float64 { return r.storeUsed.CPU.Seconds() })},
	{"store CPU s/s", ofMembers(func(r *result) float64 { return r.storeUsed.CPU.Seconds() / r.took.Seconds() })},
	{"store CPU µs/request", ofMembers(func(r *result) float64 { return perCall(r.storeUsed.CPU, sumHistograms(r.storage).Count()) })},
	{"store peak RSS MiB", ofMembers(func(r *result) float64 { return mib(r.peakBytes) })},
	{"store written MiB", ofMembers(func(r *result) float64 { return mib(r.storeUsed.WrittenBytes) })},
	{"store disk MiB", ofMembers(func(r *result) float64 { return mib(r.diskBytes) })},
	{"kube-apiserver CPU s/s", func(r *result) float64 { return r.apiUsed.CPU.Seconds() / r.took.Seconds() }},
}

// updates returns the durations of the store's updates of all resources.
func (r *result) updates() exposition.Histogram { return r.operation("update") }

// writes returns the number of kube-apiserver's writes to the store, including those that met a conflict.
func (r *result) writes() float64 {
	return r.operation("create").Count() + r.updates().Count() + r.operation("delete").Count()
}

// operation returns the durations of one of the store's operations on all resources.
func (r *result) operation(name string) (sum exposition.Histogram) {
	for kind, h := range r.storage {
		if strings.HasPrefix(kind, name+" ") {
			sum = sum.Plus(h)
		}
	}
	return sum
}

// ofMembers wraps a figure of the members' processes. It is unknown for an external store.
func ofMembers(figure func(*result) float64) func(*result) float64 {
	return func(r *result) float64 {
		if r.storeUsed.CPU == 0 {
			return math.NaN()
		}
		return figure(r)
	}
}

// seconds returns the quantile q in seconds, or NaN if sorted is empty.
func seconds(sorted []time.Duration, q float64) float64 {
	if len(sorted) == 0 {
		return math.NaN()
	}
	return stats.Quantile(sorted, q).Seconds()
}

// perCall returns cpu/n in microseconds, or NaN if n is 0.
func perCall(cpu time.Duration, n float64) float64 {
	if n == 0 {
		return math.NaN()
	}
	return cpu.Seconds() * 1e6 / n
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }
