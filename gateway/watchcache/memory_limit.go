package watchcache

import "sync/atomic"

// Recent events may take only a fraction of the store's size, so that a small store needs little memory.
const (
	recentShare    = 32
	minRecentBytes = 4 << 20
)

// recentLimit is a memory limit that scales with the store's size. It applies separately to the [window],
// [previousValues], [attachments], and the sum of all event buffers.
type recentLimit struct{ bytes atomic.Int64 }

// update recomputes the limit from the store's current size.
func (r *recentLimit) update(storeBytes int64) {
	r.bytes.Store(max(storeBytes/recentShare, minRecentBytes))
}

// limit returns the current memory limit in bytes, capped at maxBytes.
func (r *recentLimit) limit(maxBytes int64) int64 { return min(r.bytes.Load(), maxBytes) }
