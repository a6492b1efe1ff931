package app

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The heap's headroom is the memory that may be allocated between two collections. By default Go makes it as large as
// the live heap, which suits neither small nor large heaps. A small heap is collected many times a second. These
// collections shrink the goroutine stacks of waiting calls, and account for a third of the CPU time of a get request. A
// large, stable heap takes twice the memory that it needs.
const (
	// The headroom is never less than minHeadroom, and never less than the live heap divided by minShare. In a small
	// store, minHeadroom accounts for much of the memory in use.
	minHeadroom = 24 << 20
	minShare    = 8
	// extraHeadroom is the maximum amount by which the headroom may exceed the live heap.
	extraHeadroom = 128 << 20
	// leastLive is a lower bound on the live heap size that is used to compute the GC percentage. Without it, a tiny
	// heap would get a huge percentage, which would allow far too much headroom if the live heap grew before the next
	// sample.
	leastLive = 8 << 20

	paceInterval = 250 * time.Millisecond
	// calmTime is how long the load must be low before the headroom shrinks.
	calmTime = 5 * time.Second
	// The headroom grows when the collector runs more than busyRate times per second, or marks more than busyMarking
	// bytes per second. It may shrink when the collector stays below both calmRate and calmMarking.
	busyRate, calmRate       = 4.0, 1.0
	busyMarking, calmMarking = 64 << 20, 16 << 20
)

// pacer chooses the headroom. It is not safe for concurrent use.
type pacer struct {
	headroom, live uint64
	// The field "since" holds the time that has passed since the headroom was last set. The field "collections" counts
	// the collections in that time.
	since       time.Duration
	collections uint64
}

// look records a sample and returns the new GC percentage: how much the heap may grow before the next collection.
func (p *pacer) look(elapsed time.Duration, collections, live uint64) int {
	p.since += elapsed
	p.collections += collections
	p.live = live
	// One collection can fall into any interval by chance, so a count of 0 or 1 does not measure the rate.
	seconds := max(p.since, time.Second).Seconds()
	rate := float64(p.collections) / seconds
	most := float64(p.collections+1) / seconds
	switch {
	case p.collections > 1 && (rate > busyRate || rate*float64(live) > busyMarking):
		p.set(p.headroom * 2)
	case p.since >= calmTime && most < calmRate && most*float64(live) < calmMarking:
		p.set(p.headroom / 2)
	case p.collections > 1 && p.since >= calmTime:
		p.set(p.headroom)
	}
	return int(max(p.headroom, p.least()) * 100 / max(live, leastLive))
}

func (p *pacer) least() uint64 { return max(minHeadroom, p.live/minShare) }

func (p *pacer) set(headroom uint64) {
	p.headroom = max(min(headroom, p.live+extraHeadroom), p.least())
	p.since, p.collections = 0, 0
}

// paceHeap adjusts the GC percentage every paceInterval until ctx is done.
func paceHeap(ctx context.Context, c clock.Clock, read func() (collections, live uint64), set func(percent int)) {
	ticker := c.NewTicker(paceInterval)
	defer ticker.Stop()
	p := pacer{headroom: minHeadroom}
	before, live := read()
	percent := p.look(0, 0, live)
	set(percent)
	at := c.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		now := c.Now()
		collections, live := read()
		wanted := p.look(now.Sub(at), collections-before, live)
		at, before = now, collections
		// Setting the percentage briefly stops the world, so changes below 10% are skipped.
		if wanted*10 < percent*9 || wanted*10 > percent*11 {
			percent = wanted
			set(percent)
		}
	}
}

func readCollector() (collections, live uint64) {
	s := []metrics.Sample{{Name: "/gc/cycles/automatic:gc-cycles"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64()
}

// paceCollector runs paceHeap for this process, unless GOGC is set.
func (j *joined) paceCollector() {
	if os.Getenv("GOGC") != "" {
		return
	}
	j.background.Go(func() {
		paceHeap(j.lifetime, j.env.Clock, readCollector, func(percent int) { debug.SetGCPercent(percent) })
	})
}
