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
	// minHeadroom is the lower bound on the heap growth allowed between two garbage collections. If the store is small,
	// this headroom is a large part of the process's memory.
	minHeadroom = 24 << 20
	// The heap's headroom between two garbage collections is at least 1/minShare of the live heap.
	minShare = 8
	// Between two garbage collections, the heap grows by at most the size of the live heap plus extraHeadroom.
	extraHeadroom = 128 << 20
	// The GC percentage is computed as if the live heap held at least minLiveBytes.
	minLiveBytes = 8 << 20

	paceInterval = 250 * time.Millisecond
	// calmTime is how long GC activity must stay low before the [pacer] reduces the allowed heap growth. calmRate and
	// calmMarking define low activity.
	calmTime = 5 * time.Second
	// busyRate and calmRate are thresholds, in collections per second. Above busyRate, the [pacer] doubles the heap's
	// headroom. Below calmRate, it may halve the headroom.
	busyRate, calmRate = 4.0, 1.0
	// busyMarking and calmMarking are thresholds for the GC's work, in bytes of live heap marked per second. The
	// [pacer] raises the allowed heap growth if the work exceeds busyMarking. It can lower the allowed growth only if
	// the work is below calmMarking.
	busyMarking, calmMarking = 64 << 20, 16 << 20
)

// pacer chooses the heap's headroom: how much may be allocated between two garbage collections. It is not safe for
// concurrent use.
//
// By default, Go lets the heap grow to twice its live size. This has two drawbacks:
//   - A small heap is collected many times a second. These collections keep shrinking the stacks of waiting request
//     handlers, and account for a third of the CPU time spent on get requests.
//   - A large, stable heap takes twice the memory that it needs.
type pacer struct {
	headroom, live uint64
	// elapsed is the time since the pacer last set the allowed heap growth.
	elapsed time.Duration
	// collections counts the garbage collections since the pacer last set the allowed heap growth.
	collections uint64
}

// observe records a sample and returns the new GC percentage: how much the heap may grow before the next collection.
func (p *pacer) observe(elapsed time.Duration, collections, live uint64) int {
	p.elapsed += elapsed
	p.collections += collections
	p.live = live
	// Raise the allowed heap growth only after at least two garbage collections. One collection is too small a sample
	// to show that the GC runs often.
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
	// Convert the headroom to a GOGC percentage. The percentage stays in force until the next sample, even if the heap
	// grows meanwhile. A tiny heap would get a huge percentage, so count the heap as at least minLiveBytes.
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
