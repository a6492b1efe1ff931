package watchcache

import (
	"cmp"
	"sync"
	"sync/atomic"
)

const (
	// maxPreviousHelpers limits the goroutines that help the streams of a hub to read previous values.
	maxPreviousHelpers = 8
	// readsPerHelper is the number of reads that repay a goroutine.
	readsPerHelper = 8
	// maxEventsAhead limits the events of one call of LoadPrevious.
	maxEventsAhead = 256
)

// LoadPrevious reads the previous values of the first events concurrently, so that [Hub.Previous] finds them in memory.
// It returns how many events it has dealt with, which is at least one if there is any. It leaves errors to Previous.
//
// Writes share their disk operations. A watch that waited for one read after the other would fall ever further behind them.
func (h *Hub) LoadPrevious(events []*Event) int {
	events = events[:min(len(events), maxEventsAhead)]
	missing := 0
	first := (*Event)(nil)
	for _, e := range events {
		if !e.creates() && !e.unshared && e.prev.Load() == nil && !e.lacksPrev.Load() {
			missing++
			first = cmp.Or(first, e)
		}
	}
	if missing < 2*readsPerHelper {
		return len(events)
	}
	// Load about a chunk, because the hub might drop further values before they are sent. One value tells how many fit.
	maxBytes := min(h.cfg.ChunkBytes, h.cfg.MaxRevisionBytes, int(h.attachments.limit()/4))
	sampleBytes, err := h.loadOne(first)
	if err != nil || maxBytes/sampleBytes < 2*readsPerHelper {
		return len(events)
	}
	return h.loadConcurrently(events, min(missing, maxBytes/sampleBytes)/readsPerHelper-1, int64(maxBytes))
}

// loadOne loads the previous value of e, and returns the size of e with it.
func (h *Hub) loadOne(e *Event) (bytes int, err error) {
	prev, err := h.Previous(e)
	return e.bytes + len(prev.GetKey()) + len(prev.GetValue()), err
}

func (h *Hub) loadConcurrently(events []*Event, maxHelpers int, maxBytes int64) int {
	var taken, bytes atomic.Int64
	load := func() {
		for bytes.Load() < maxBytes {
			i := int(taken.Add(1)) - 1
			if i >= len(events) {
				return
			}
			n, err := h.loadOne(events[i])
			if err != nil {
				return
			}
			bytes.Add(int64(n))
		}
	}
	var helpers sync.WaitGroup
	for range min(maxHelpers, maxPreviousHelpers) {
		select {
		case h.previousHelpers <- struct{}{}:
			helpers.Go(func() {
				defer func() {
					<-h.previousHelpers
					_ = recover() // The stream repeats the read, and a panic there ends only that stream.
				}()
				load()
			})
		default:
		}
	}
	load()
	helpers.Wait()
	return min(int(taken.Load()), len(events))
}
