package watchcache

import "sync/atomic"

// A cache of recent events may use 1/recentShare of the store's size, or minRecentBytes if that is more. This keeps the
// memory use of a small store low.
const (
	recentShare    = 32
	minRecentBytes = 4 << 20
)

// recentLimit is a memory limit that grows with the store's size. Several caches use this limit, and each may use the
// full amount.
type recentLimit struct{ bytes atomic.Int64 }

// update recomputes the limit from the store's current size.
func (r *recentLimit) update(storeBytes int64) {
	r.bytes.Store(max(storeBytes/recentShare, minRecentBytes))
}

// limit returns the current memory limit in bytes, capped at maxBytes.
func (r *recentLimit) limit(maxBytes int64) int64 { return min(r.bytes.Load(), maxBytes) }
