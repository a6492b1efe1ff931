package app

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// The process counts as idle if no garbage collection has run for idleInterval.
	idleInterval = 10 * time.Second
	// A collection is forced only if it could return as much to the operating system as it has to mark. That amount is
	// kept between minReturnBytes and ampleReturnBytes.
	minReturnBytes   = 16 << 20
	ampleReturnBytes = 64 << 20
)

// heapUse is a sample of the heap's statistics.
type heapUse struct {
	// collections is the number of garbage collections so far.
	collections uint64
	// returnable estimates how many bytes could be returned to the operating system.
	returnable uint64
	// live is the size of the objects that the last collection found in use.
	live uint64
}

func readHeap() heapUse {
	s := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/live:bytes"},
	}
	metrics.Read(s)
	cycles := s[0].Value.Uint64()
	objects := s[1].Value.Uint64()
	free := s[2].Value.Uint64()
	live := s[3].Value.Uint64()
	return heapUse{cycles, objects + free - min(live, objects), live}
}

// scavengeWhenIdle returns unused heap to the operating system when the process is idle.
func scavengeWhenIdle(ctx context.Context, c clock.Clock, read func() heapUse, free func()) {
	ticker := c.NewTicker(idleInterval)
	defer ticker.Stop()
	before := read()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		now := read()
		// An idle process can go minutes without a garbage collection, so force one.
		if now.collections == before.collections && now.returnable >= min(max(now.live, minReturnBytes), ampleReturnBytes) {
			free()
			now = read()
		}
		before = now
	}
}

// startScavenger starts a goroutine that returns unused heap to the operating system when the process is idle.
func (s *memberServer) startScavenger() {
	s.background.Go(func() { scavengeWhenIdle(s.lifetime, s.env.Clock, readHeap, debug.FreeOSMemory) })
}
