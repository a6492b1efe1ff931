package engine

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble caches every block that it reads, even blocks that are read only once, such as those of old versions.
// The operating system caches the files too, so a miss costs only a few microseconds. Fit therefore keeps the
// cache small, and lets it grow to its maximum only while misses are frequent.
const (
	// heldGrowth is how much the cache may grow during a Hold, so that an empty cache is still useful.
	heldGrowth = 16 << 20
	// evictionStep is the minimum step by which shrinkLocked lowers the limit.
	evictionStep = 1 << 20
	// A full cache doubles in size when it misses more than busyMisses times per second; that many misses
	// cost about 1% of a CPU. It shrinks by a quarter when misses stay below calmMisses per second for
	// calmTime.
	busyMisses, calmMisses = 2000, 200
	calmTime               = 30 * time.Second
)

// Cache is a block cache whose size adapts to demand. Its methods may be called concurrently, as long as its
// creator or a database holds a reference.
type Cache struct {
	blocks *pebble.Cache

	// mu guards the following fields. No lock is taken under it.
	mu sync.Mutex
	// budget is the cache size that Fit currently allows, in bytes. Pebble counts memtables against it too.
	budget int64
	// memTables is the number of bytes that Pebble typically reserves in the cache for memtables.
	memTables int64
	// holders counts the calls of Hold that are not released yet. The field before is the cache's size at the first
	// of those calls.
	holders int
	before  int64
	// unreserve releases the space that limitLocked has reserved to keep the cache below its limit.
	unreserve func()
	// misses is Pebble's miss count at the last Fit. calm is how long the miss rate has been below calmMisses.
	misses int64
	calm   time.Duration
}

// NewCache returns a cache with the given maximum size. The caller must call Unref.
func NewCache(bytes int64) *Cache {
	return &Cache{blocks: pebble.NewCache(bytes), budget: bytes, unreserve: func() {}}
}

// Unref drops the creator's reference.
func (c *Cache) Unref() { c.blocks.Unref() }

// addDatabase accounts for the memtables of a database that uses the cache. A database has one active memtable,
// and one that is being flushed or kept for reuse.
func (c *Cache) addDatabase(memTableBytes uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memTables += 2 * int64(memTableBytes)
}

// limitLocked limits the combined size of blocks and memtables to the given number of bytes. It evicts blocks
// if needed.
func (c *Cache) limitLocked(bytes int64) {
	c.unreserve()
	c.unreserve = c.blocks.Reserve(int(max(c.blocks.MaxSize()-bytes, 0)))
}

// Hold keeps the cache from growing much until release is called. Use it for full scans, whose blocks are not
// read again.
func (c *Cache) Hold() (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holders++; c.holders == 1 {
		c.before = c.blocks.Size()
		c.limitLocked(min(c.budget, c.before+heldGrowth+c.memTables))
	}
	return sync.OnceFunc(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.holders--; c.holders == 0 {
			c.shrinkLocked(c.before) // Otherwise successive full scans would fill the cache.
			c.misses = c.blocks.Metrics().Misses
		}
	})
}

// shrinkLocked evicts blocks until the cache is no larger than size, and then resets the limit to c.budget.
// It lowers the limit in steps, because Pebble does not report how much it currently reserves for memtables.
func (c *Cache) shrinkLocked(size int64) {
	limit := c.blocks.Size() + c.memTables
	for excess := c.blocks.Size() - size; excess > 0 && limit > size; excess = c.blocks.Size() - size {
		limit = max(limit-max(excess, evictionStep), size)
		c.limitLocked(min(limit, c.budget))
	}
	c.limitLocked(c.budget)
}

// Fit adjusts the cache's size to the miss rate, and reports whether blocks may have been freed. The parameter least
// is the minimum size. elapsed is the time since the previous call; if it is 0, Fit sets the size to the minimum.
func (c *Cache) Fit(elapsed time.Duration, least int64) (freed bool) {
	m := c.blocks.Metrics()
	c.mu.Lock()
	defer c.mu.Unlock()
	misses, before := m.Misses-c.misses, c.budget
	c.misses = m.Misses
	if c.calm += elapsed; float64(misses) > calmMisses*elapsed.Seconds() {
		c.calm = 0
	}
	switch {
	case elapsed == 0:
		c.budget = least
	case c.holders > 0: // Ignore the misses of a full scan.
	case float64(misses) > busyMisses*elapsed.Seconds():
		// LSM compactions also cause misses, but add no blocks. So grow only if the cached blocks take at least half
		// of the amount by which the budget exceeds the minimum size.
		if m.Size >= (c.budget-least)/2 {
			c.budget *= 2
		}
	case c.calm >= calmTime:
		c.budget, c.calm = c.budget/4*3, 0
	}
	c.budget = min(max(c.budget, least), c.blocks.MaxSize())
	if c.budget != before && c.holders == 0 {
		c.limitLocked(c.budget)
	}
	return misses > 0 || c.budget < before
}
