package watchcache

import (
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

// LoadPrevious reads the previous values of the first events concurrently, so that [Hub.WithPrevious] finds them in memory.
// It returns how many events it has dealt with, which is at least one if there is any. It leaves errors to WithPrevious.
//
// Writes share their disk operations. A watch that waited for one read after the other would fall ever further behind them.
func (h *Hub) LoadPrevious(events []*Event) int {
	events = events[:min(len(events), maxEventsAhead)]
	missing := 0
	for _, e := range events {
		if !e.creates() && !e.unshared && e.prev.Load() == nil && e.wireWithPrev.Load() == nil {
			missing++
		}
	}
	if missing < 2*readsPerHelper {
		return len(events)
	}
	return h.loadConcurrently(events, missing/readsPerHelper-1)
}

// loadConcurrently stops after about a chunk, because the hub might drop further values before they are sent.
func (h *Hub) loadConcurrently(events []*Event, maxHelpers int) int {
	var taken, bytes atomic.Int64
	maxBytes := max(min(int64(h.cfg.ChunkBytes), int64(h.cfg.MaxRevisionBytes), h.attachments.limit()/4), 1)
	load := func() {
		for bytes.Load() < maxBytes {
			i := int(taken.Add(1)) - 1
			if i >= len(events) {
				return
			}
			encoded, err := h.WithPrevious(events[i])
			if err != nil {
				return
			}
			bytes.Add(int64(len(encoded)))
		}
	}
	var helpers sync.WaitGroup
	for range min(maxHelpers, maxPreviousHelpers) {
		select {
		case h.previousHelpers <- struct{}{}:
			helpers.Go(func() {
				defer func() { <-h.previousHelpers }()
				load()
			})
		default:
		}
	}
	load()
	helpers.Wait()
	return min(int(taken.Load()), len(events))
}
