//go:build linux

package main

import (
	"cmp"
	"fmt"
	"math"
	"runtime"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// tally holds the counters of a search at one time.
type tally struct {
	at         time.Time
	store, api process.Usage
	samples    []exposition.Sample // kube-apiserver's
	// scrapeErr is set if samples or syncs are missing.
	scrapeErr              error
	created, started, late int64 // see churn
	failed                 int
	othersCPU              time.Duration // of controllers, scheduler and kwok
	syncs                  exposition.Histogram
	freeMemoryShare        float64
	// idleSince returns the processors' idle share from this time on.
	idleSince func() float64
}

// level holds the measurements of one step of a search.
type level struct {
	nodes int
	rate  float64 // the new pods a second that were asked for
	took  time.Duration
	// failure is set if the step could not be carried out or measured.
	failure error

	created, started, late float64 // pods
	renewals               float64 // of leases
	failed                 int     // calls of the load
	latencies              []latency

	storeP99, syncP99                float64 // seconds
	writtenBytes                     float64
	storeCores, apiCores, otherCores float64
	idleShare, freeMemoryShare       float64
}

func newLevel(nodes int, rate float64, before, after tally) *level {
	took := after.at.Sub(before.at)
	store := after.store.Since(before.store)
	l := &level{
		nodes: nodes, rate: rate, took: took,
		created:         float64(after.created - before.created),
		started:         float64(after.started - before.started),
		late:            float64(after.late - before.late),
		failed:          after.failed - before.failed,
		storeP99:        math.NaN(),
		syncP99:         math.NaN(),
		writtenBytes:    float64(store.WrittenBytes),
		storeCores:      store.CPU.Seconds() / took.Seconds(),
		apiCores:        (after.api.CPU - before.api.CPU).Seconds() / took.Seconds(),
		otherCores:      (after.othersCPU - before.othersCPU).Seconds() / took.Seconds(),
		idleShare:       before.idleSince(),
		freeMemoryShare: after.freeMemoryShare,
	}
	if err := cmp.Or(before.scrapeErr, after.scrapeErr); err != nil {
		l.failure = fmt.Errorf("the cluster served no metrics: %w", err)
		return l
	}
	l.storeP99 = sumHistograms(delta(before.samples, after.samples, storeHistogram, storeRequestOf)).Quantile(0.99)
	l.syncP99 = after.syncs.Since(before.syncs).Quantile(0.99)
	sli := delta(before.samples, after.samples, sliHistogram, requestOf)
	l.renewals = sli[leaseRenewal].Count()
	for key, h := range sli {
		l.latencies = append(l.latencies, latency{parseRequest(key), h.Count(), h.Quantile(0.5), h.Quantile(0.99)})
	}
	return l
}

const (
	// hopelessShare is the share of late pods that ends a step early. The SLO allows a hundredth.
	hopelessShare = 0.1
	// minDeliveredShare is the share of the pods and renewals that a step must carry out. A cluster that stands still
	// has no slow requests, since only finished ones are measured.
	minDeliveredShare = 0.8
	// slowStoreSeconds is the p99 of the store's requests from which the store explains a broken SLO. A call may
	// need several of them, one after another.
	slowStoreSeconds = 0.25
	// minFreeMemoryShare is the share of the machine's memory that must be available for a further step.
	minFreeMemoryShare = 0.15
)

// breach returns the promise that the step broke, or "". isNarrow is set if chance may explain it.
func (l *level) breach() (text string, isNarrow bool) {
	seconds := l.took.Seconds()
	wantedRenewals := float64(l.nodes) * math.Floor(seconds) / leaseInterval.Seconds()
	checked := l.started + l.late
	switch {
	case l.failure != nil:
		return l.failure.Error(), false
	case l.late > hopelessShare*checked:
		return l.lateText(), false
	case l.created < math.Floor(minDeliveredShare*l.rate*seconds):
		return fmt.Sprintf("only %.3g pods a second were created", l.created/seconds), false
	case l.renewals < math.Floor(minDeliveredShare*wantedRenewals):
		return fmt.Sprintf("only %.0f of %.0f leases were renewed", l.renewals, wantedRenewals), false
	}
	for _, slo := range slos {
		if w, ok := worst(l.latencies, slo.name); ok && w.P99 > slo.bound {
			return fmt.Sprintf("p99 of %v is %.3g s", w.Request, w.P99), w.P99 < 2*slo.bound
		}
	}
	switch {
	case l.late > checked/100:
		return l.lateText(), true
	case l.failed > 0:
		return fmt.Sprint(l.failed, " calls failed"), true
	}
	return "", false
}

func (l *level) lateText() string {
	return fmt.Sprintf("%.0f of %.0f pods did not start in %v", l.late, l.started+l.late, podStartBound)
}

func (l *level) isKept() bool {
	text, _ := l.breach()
	return text == ""
}

func (l *level) isNarrowMiss() bool {
	_, isNarrow := l.breach()
	return isNarrow
}

// isFinal reports whether a greater load is not worth trying.
func (l *level) isFinal() bool { return l.limit() != "" }

// limit names the reason why a search ends at this level. It is "" if the search can go on.
func (l *level) limit() string {
	switch {
	case l.freeMemoryShare < minFreeMemoryShare:
		return fmt.Sprintf("the machine: only %.0f %% of its memory was available", 100*l.freeMemoryShare)
	case l.isKept():
		return ""
	case isSaturated(l.idleShare):
		kubernetes := l.apiCores + l.otherCores
		rest := max(float64(runtime.NumCPU())*(1-l.idleShare)-l.storeCores-kubernetes, 0)
		text := fmt.Sprintf("the machine: its processors were %.0f %% idle; the store used %.2f cores, Kubernetes %.2f, and the rest %.2f",
			100*l.idleShare, l.storeCores, kubernetes, rest)
		if l.syncP99 >= slowStoreSeconds {
			text += "; the disk was slow too: the p99 of its syncs was " + secondsText(l.syncP99)
		}
		return text
	case l.storeP99 < slowStoreSeconds:
		return fmt.Sprintf("Kubernetes' own programs: the store's p99 was %s, and the processors were %.0f %% idle",
			secondsText(l.storeP99), 100*l.idleShare)
	default: // also if the store has answered nothing
		return fmt.Sprintf("the store on this disk: the p99 of its requests was %s, while the processors were %.0f %% idle",
			secondsText(l.storeP99), 100*l.idleShare)
	}
}
