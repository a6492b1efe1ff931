package watchcache

import "sync/atomic"

// Recent events are limited to a fraction of the store's size, so that a small store needs little
// memory. Older events are read from the store.
const (
	recentShare    = 32
	minRecentBytes = 4 << 20
)

// recent is a memory limit that scales with the store's size. It applies separately to the window, to all
// histories together, and to the previous values.
type recent struct{ bytes atomic.Int64 }

// follow recomputes the limit from the store's current size.
func (r *recent) follow(storeBytes int64) { r.bytes.Store(max(storeBytes/recentShare, minRecentBytes)) }

// limit returns the smaller of the current limit and its argument.
func (r *recent) limit(most int64) int64 { return min(r.bytes.Load(), most) }
