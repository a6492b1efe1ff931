package watchcache

import (
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
)

// attachments limits the memory of the previous values that are attached to events. It drops the oldest values first. A
// dropped value is read from the store again if needed.
type attachments struct {
	maxBytes int64
	recent   *recentLimit
	// bytes is the total size of the previous values and of the events that they are attached to.
	bytes atomic.Int64
	// total points to the memory counter of the whole watch cache. Every change to the bytes field is also added there.
	total *atomic.Int64
	// dropped counts the previous values that were discarded to stay within the memory limit.
	dropped atomic.Int64

	// mu guards the fields below, and the previous values attached to events. No other lock is taken while it is held.
	mu sync.Mutex
	// events[head:] are the events that have a previous value attached, oldest first.
	events []*Event
	head   int
}

func (a *attachments) limit() int64 { return a.recent.limit(a.maxBytes) }

// setPrevious attaches the previous version to e, unless e already has one.
func (a *attachments) setPrevious(e *Event, prev *mvccpb.KeyValue) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if e.prev.Load() != nil || e.wireWithPrev.Load() != nil {
		return
	}
	e.prev.Store(prev)
	a.countLocked(e, int64(len(prev.Key)+len(prev.Value)+eventOverhead))
}

// setWireWithPrev caches the encoding of e with PrevKv included. It clears e.prev, which is no longer needed.
func (a *attachments) setWireWithPrev(e *Event, wireWithPrev []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	e.wireWithPrev.Store(&wireWithPrev)
	e.prev.Store(nil)
	a.countLocked(e, int64(len(wireWithPrev)))
}

// countLocked records that e's previous value takes n bytes. It evicts older values if memory runs short.
func (a *attachments) countLocked(e *Event, n int64) {
	if e.attachedBytes == 0 {
		a.events = append(a.events, e)
	}
	n += int64(e.bytes)
	a.growLocked(n - e.attachedBytes)
	e.attachedBytes = n
	// Evict the oldest values until the rest fit. Never evict the newest value, because it is about to be used.
	for a.bytes.Load() > a.limit() && a.head < len(a.events)-1 {
		old := a.events[a.head]
		a.events[a.head] = nil
		a.head++
		old.prev.Store(nil)
		old.wireWithPrev.Store(nil)
		a.growLocked(-old.attachedBytes)
		old.attachedBytes = 0
		a.dropped.Add(1)
	}
	if a.head > len(a.events)/2 {
		a.events, a.head = slices.Delete(a.events, 0, a.head), 0
	}
}

func (a *attachments) growLocked(delta int64) {
	a.bytes.Add(delta)
	a.total.Add(delta)
}

// numPrevKVLocks is the number of locks in Hub.prevKVMu. It limits the concurrent reads of previous values.
const numPrevKVLocks = 64

// WithPrevious is like Event.Wire, but includes PrevKv. PrevKv is omitted if the key is new or its previous value is
// compacted. WithPrevious may read from the store.
func (h *Hub) WithPrevious(e *Event) ([]byte, error) {
	// As in etcd, omit a compacted PrevKv. NB: check this before looking in the cache, so that the answer does not
	// depend on what is cached.
	if e.creates() || e.revision-1 < h.source.Compacted() {
		return e.wire, nil
	}
	if wireWithPrev := e.wireWithPrev.Load(); wireWithPrev != nil {
		return *wireWithPrev, nil
	}
	prev := e.prev.Load()
	if prev == nil {
		// Only the first watcher of e reads the store. The others reuse its result.
		mu := &h.prevKVMu[(uint32(e.revision)+crc32.ChecksumIEEE(e.kv.Key))%numPrevKVLocks]
		mu.Lock()
		defer mu.Unlock()
		if wireWithPrev := e.wireWithPrev.Load(); wireWithPrev != nil {
			return *wireWithPrev, nil
		}
		h.prevKVReads.Add(1)
		// As in etcd, a compacted value counts as absent.
		if stored, err := h.source.Previous(e.kv.Key, e.revision); err == nil {
			prev = stored
		} else if e.revision-1 >= h.source.Compacted() {
			return nil, fmt.Errorf("watchcache: cannot read the previous value for the event at revision %d: %w", e.revision, err)
		}
	}
	if prev == nil {
		e.wireWithPrev.Store(&e.wire)
		return e.wire, nil
	}
	wireWithPrev := pbencode.WithPrevious(e.wire, prev)
	if !e.unshared {
		h.attachments.setWireWithPrev(e, wireWithPrev)
	}
	return wireWithPrev, nil
}

// addPrevKVWatchers adds delta to the number of watchers that want PrevKv.
func (h *Hub) addPrevKVWatchers(delta int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.prevKVWatchers += delta; h.prevKVWatchers <= 1 {
		h.prevKVCache.clear()
	}
}
