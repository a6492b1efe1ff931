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
	// minHeadroom is the lower limit. It accounts for much of a small member's memory.
	minHeadroom = 24 << 20
	// The headroom is at least 1/minShare of the live heap.
	minShare = 8
	// The headroom is at most the live heap plus extraHeadroom.
	extraHeadroom = 128 << 20
	// The GC percentage is computed as if the live heap held at least minLiveBytes.
	minLiveBytes = 8 << 20

	paceInterval = 250 * time.Millisecond
	// calmTime is how long the GC must stay below calmRate and calmMarking before the headroom is halved.
	calmTime = 5 * time.Second
	// busyRate and calmRate are in collections per second. Above busyRate, the headroom doubles.
	busyRate, calmRate = 4.0, 1.0
	// busyMarking and calmMarking are in bytes marked per second. Above busyMarking, the headroom doubles.
	busyMarking, calmMarking = 64 << 20, 16 << 20
)

// pacer chooses the heap's headroom. It is not safe for concurrent use.
//
// By default, Go lets the heap double between collections. A large heap then wastes memory. A small heap is collected
// too often, which keeps shrinking goroutine stacks and costs a third of a read's CPU time.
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
	// One collection is too small a sample, so raise the headroom only after two.
	seconds := max(p.elapsed, time.Second).Seconds()
	rate := float64(p.collections) / seconds
	most := float64(p.collections+1) / seconds
	switch {
	case p.collections > 1 && (rate > busyRate || rate*float64(live) > busyMarking):
		p.set(p.headroom * 2)
	case p.elapsed >= calmTime && most < calmRate && most*float64(live) < calmMarking:
		p.set(p.headroom / 2)
	case p.collections > 1 && p.elapsed >= calmTime:
		p.set(p.headroom)
	}
	// minLiveBytes avoids a huge percentage for a tiny heap, which may grow large before the next sample.
	return int(max(p.headroom, p.headroomFloor()) * 100 / max(live, minLiveBytes))
}

func (p *pacer) headroomFloor() uint64 { return max(minHeadroom, p.live/minShare) }

func (p *pacer) set(headroom uint64) {
	p.headroom = max(min(headroom, p.live+extraHeadroom), p.headroomFloor())
	p.elapsed, p.collections = 0, 0
}

// paceHeap adjusts the GC percentage every paceInterval until ctx is done.
func paceHeap(ctx context.Context, c clock.Clock, read func() (collections, live uint64), set func(percent int)) {
	ticker := c.NewTicker(paceInterval)
	defer ticker.Stop()
	p := pacer{headroom: minHeadroom}
	before, live := read()
	percent := p.observe(0, 0, live)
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
		wanted := p.observe(now.Sub(at), collections-before, live)
		at, before = now, collections
		// Setting the percentage briefly stops the world, so changes below 10% are skipped.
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
