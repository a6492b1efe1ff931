package watchcache

import "sync/atomic"

// The memory for recent events is limited to a fraction of the store's size, so that a small store needs little memory.
// Older events are read from the store.
const (
	recentShare    = 32
	minRecentBytes = 4 << 20
)

// recentLimit is a memory limit that scales with the store's size. It applies separately to each of these caches:
//   - the recent events of all keys ([window])
//   - the recent events of each resource, summed over all resources ([eventBuffer])
//   - the current values of recently changed keys, which become the PrevKv of future events ([previousValues])
//   - the PrevKv of past events ([attachments])
type recentLimit struct{ bytes atomic.Int64 }

// update recomputes the limit from the store's current size.
func (r *recentLimit) update(storeBytes int64) {
	r.bytes.Store(max(storeBytes/recentShare, minRecentBytes))
}

// limit returns the current memory limit in bytes, capped at maxBytes.
func (r *recentLimit) limit(maxBytes int64) int64 { return min(r.bytes.Load(), maxBytes) }
