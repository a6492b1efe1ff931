package app

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// These constants control the heap's headroom: the memory that may be allocated between two garbage collections.
const (
	// minHeadroom is the smallest headroom. It is kept low, so that a member with little data uses little memory.
	minHeadroom = 8 << 20
	// Below smallHeadroom, the headroom grows sooner, because a collection has a cost however small the heap is.
	smallHeadroom = 24 << 20
	// The headroom is also at least 1/minHeadroomDivisor of the live heap.
	minHeadroomDivisor = 8
	// The maximum headroom is the size of the live heap plus extraHeadroom.
	extraHeadroom = 128 << 20
	// The GC percentage is computed as if the live heap held at least minLiveBytes.
	minLiveBytes = 8 << 20

	// The pacer looks at the collector every paceInterval, or every calmPaceInterval if it has not run since the last look.
	paceInterval     = 250 * time.Millisecond
	calmPaceInterval = time.Second
	// shrinkDelay is how long the garbage collector must stay mostly idle before the heap's headroom is halved.
	shrinkDelay = 5 * time.Second
	// The garbage collector is busy if it runs more than highGCRate times per second. It is mostly idle only if it runs
	// less than lowGCRate times per second.
	highGCRate = 4.0
	lowGCRate  = 1.0
	// These rates take their place below smallHeadroom.
	smallHighGCRate = 0.5
	smallLowGCRate  = 0.125
	// The collector is also busy if it marks more than highMarkRate bytes of live heap per second. It is mostly idle
	// only if it marks less than lowMarkRate bytes per second.
	highMarkRate = 64 << 20
	lowMarkRate  = 16 << 20
)

// pacer chooses the headroom: how far the heap may grow between two garbage collections. It is not safe for concurrent
// use.
//
// Go's default lets the heap double. For a large heap, this wastes memory. For a small heap, it causes frequent
// collections, which cost a third of the CPU time of a read.
type pacer struct {
	headroom, live uint64
	// elapsed is the time since the headroom was last set.
	elapsed time.Duration
	// collections counts the garbage collections since the headroom was last set.
	collections uint64
}

// observe records a sample and returns the new GC percentage: how much the heap may grow before the next collection.
func (p *pacer) observe(elapsed time.Duration, collections, live uint64) int {
	p.elapsed += elapsed
	p.collections += collections
	p.live = live
	// The headroom is how many bytes the heap may grow between collections. Double it if the garbage collector is busy,
	// and halve it if the collector is mostly idle. Wait for two collections before doubling, because a single one says
	// little about the rate.
	seconds := max(p.elapsed, time.Second).Seconds()
	rate := float64(p.collections) / seconds
	maxRate := float64(p.collections+1) / seconds
	lowRate := lowGCRate
	if p.headroom/2 < smallHeadroom {
		lowRate = smallLowGCRate
	}
	switch {
	case p.collections > 1 && (rate > highGCRate || rate*float64(live) > highMarkRate):
		p.set(max(p.headroom*2, smallHeadroom))
	case p.collections > 1 && rate > smallHighGCRate && p.headroom < smallHeadroom:
		p.set(min(p.headroom*2, smallHeadroom))
	case p.elapsed >= shrinkDelay && maxRate < lowRate && maxRate*float64(live) < lowMarkRate:
		p.set(p.headroom / 2)
	case p.collections > 1 && p.elapsed >= shrinkDelay:
		p.set(p.headroom)
	}
	// Convert the headroom to a percentage of the live heap. A tiny heap would give a huge percentage, which wastes
	// memory if the heap suddenly grows. So divide by at least minLiveBytes.
	return int(max(p.headroom, p.headroomFloor()) * 100 / max(live, minLiveBytes))
}

func (p *pacer) headroomFloor() uint64 { return max(minHeadroom, p.live/minHeadroomDivisor) }

func (p *pacer) set(headroom uint64) {
	p.headroom = max(min(headroom, p.live+extraHeadroom), p.headroomFloor())
	p.elapsed = 0
	p.collections = 0
}

// paceHeap adjusts the GC percentage until ctx is done.
func paceHeap(ctx context.Context, c clock.Clock, read func() (collections, live uint64), set func(percent int)) {
	timer := c.NewTimer(paceInterval)
	defer timer.Stop()
	p := pacer{headroom: minHeadroom}
	before, live := read()
	percent := p.observe(0, 0, live)
	set(percent)
	at := c.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C():
		}
		now := c.Now()
		collections, live := read()
		wanted := p.observe(now.Sub(at), collections-before, live)
		if collections == before {
			timer.Reset(calmPaceInterval)
		} else {
			timer.Reset(paceInterval)
		}
		at = now
		before = collections
		// Skip changes below 10%, because setting the GC percentage stops the world.
		if wanted*10 < percent*9 || wanted*10 > percent*11 {
			percent = wanted
			set(percent)
		}
	}
}

func readGCStats() (collections, live uint64) {
	s := []metrics.Sample{{Name: "/gc/cycles/automatic:gc-cycles"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64()
}

// startGCPacer starts a goroutine that adjusts the GC percentage periodically, unless GOGC is set.
func (s *memberServer) startGCPacer() {
	if os.Getenv("GOGC") != "" {
		return
	}
	s.background.Go(func() {
		paceHeap(s.lifetime, s.env.Clock, readGCStats, func(percent int) { debug.SetGCPercent(percent) })
	})
}
