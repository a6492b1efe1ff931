package app

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// restInterval is the time without a collection after which the process counts as idle.
	restInterval = 10 * time.Second
	// worthReturning is the minimum number of returnable bytes that justifies a forced collection.
	worthReturning = 64 << 20
)

// heapUse is a sample of the heap's statistics.
type heapUse struct {
	// collections is how often the collector has run.
	collections uint64
	// returnable estimates how many bytes could be returned to the operating system. It is the sum of the free bytes
	// that the runtime still holds and an upper bound on the size of the garbage.
	returnable uint64
}

func readHeap() heapUse {
	s := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/live:bytes"},
	}
	metrics.Read(s)
	cycles, objects, free, live := s[0].Value.Uint64(), s[1].Value.Uint64(), s[2].Value.Uint64(), s[3].Value.Uint64()
	return heapUse{cycles, objects + free - min(live, objects)}
}

// returnMemory returns unused heap to the operating system when the process is idle. The heap of an idle process does
// not grow, so the runtime would not collect the garbage until its next periodic collection.
func returnMemory(ctx context.Context, c clock.Clock, read func() heapUse, free func()) {
	ticker := c.NewTicker(restInterval)
	defer ticker.Stop()
	before := read()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		now := read()
		if now.collections == before.collections && now.returnable >= worthReturning {
			free()
			now = read()
		}
		before = now
	}
}

// keepHeap runs returnMemory for this process.
func (j *joined) keepHeap() {
	j.background.Go(func() { returnMemory(j.lifetime, j.env.Clock, readHeap, debug.FreeOSMemory) })
}
