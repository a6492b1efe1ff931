package watchcache

import (
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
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

// setPrevious attaches the previous version to e, unless e already has one. It evicts older values if memory runs
// short.
func (a *attachments) setPrevious(e *Event, prev *mvccpb.KeyValue) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if e.prev.Load() != nil {
		return
	}
	e.prev.Store(prev)
	a.events = append(a.events, e)
	a.growLocked(attachedBytes(e))
	// Evict the oldest values until the rest fit. Never evict the newest value, because it is about to be used.
	for a.bytes.Load() > a.limit() && a.head < len(a.events)-1 {
		old := a.events[a.head]
		a.events[a.head] = nil
		a.head++
		a.growLocked(-attachedBytes(old))
		old.prev.Store(nil)
		a.dropped.Add(1)
	}
	if a.head > len(a.events)/2 {
		a.events, a.head = slices.Delete(a.events, 0, a.head), 0
	}
}

// attachedBytes returns the memory that attachments.events pins for e. REQUIRES: e has a previous value attached.
func attachedBytes(e *Event) int64 { return int64(e.bytes + versionBytes(e.prev.Load())) }

func (a *attachments) growLocked(delta int64) {
	a.bytes.Add(delta)
	a.total.Add(delta)
}

const (
	// numPrevKVLocks is the number of locks in Hub.prevKVMu.
	numPrevKVLocks = 64
	// maxPreviousReads limits the concurrent reads of previous values. Nobody knows the size of a deleted value before
	// it is read, so no claim covers these reads.
	maxPreviousReads = 2 * maxPreviousHelpers
)

// Previous returns the PrevKv of an event, or nil if the key is new or its previous value is compacted. It may read from
// the store. The caller must not modify the result.
func (h *Hub) Previous(e *Event) (prev *mvccpb.KeyValue, err error) {
	// As in etcd, omit a compacted PrevKv. NB: check this before looking in the cache, so that the answer does not
	// depend on what is cached.
	if e.creates() || e.revision-1 < h.source.Compacted() {
		return prev, nil
	}
	if prev = e.prev.Load(); prev != nil {
		return prev, nil
	}
	// Only the first watcher of e reads the store. The others reuse its result.
	mu := &h.prevKVMu[(uint32(e.revision)+crc32.ChecksumIEEE(e.kv.Key))%numPrevKVLocks]
	mu.Lock()
	defer mu.Unlock()
	if prev = e.prev.Load(); prev != nil || e.lacksPrev.Load() {
		return prev, nil
	}
	h.previousReads <- struct{}{}
	defer func() { <-h.previousReads }()
	h.prevKVReads.Add(1)
	// As in etcd, a compacted value counts as absent.
	if stored, err := h.source.Previous(e.kv.Key, e.revision); err == nil {
		prev = stored
	} else if e.revision-1 >= h.source.Compacted() {
		return nil, fmt.Errorf("watchcache: cannot read the previous value for the event at revision %d: %w", e.revision, err)
	}
	switch {
	case prev == nil:
		e.lacksPrev.Store(true)
	case !e.unshared:
		h.attachments.setPrevious(e, prev)
	}
	return prev, nil
}

// WithPrevious is like [Event.Wire], but includes the result of [Hub.Previous].
func (h *Hub) WithPrevious(e *Event) ([]byte, error) {
	prev, err := h.Previous(e)
	if err != nil {
		return nil, err
	}
	return e.encode(prev), nil
}

// addPrevKVWatchers adds delta to the number of watchers that want PrevKv.
func (h *Hub) addPrevKVWatchers(delta int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.prevKVWatchers += delta; h.prevKVWatchers <= 1 {
		h.prevKVCache.clear()
	}
}
