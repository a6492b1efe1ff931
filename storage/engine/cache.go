package engine

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Pebble fills a block cache with every block that is read once, such as those of old versions. The
// operating system caches the files too, so a miss costs only some microseconds. Fit therefore keeps
// the cache small, and lets it grow to its maximum only while misses are frequent.
const (
	// heldGrowth is the growth that Hold allows, so that an empty cache is of some use.
	heldGrowth = 16 << 20
	// evictionStep is the least step by which the end of a Hold lowers the limit.
	evictionStep = 1 << 20
	// A full cache doubles above busyMisses a second, which cost about a hundredth of a processor.
	// It shrinks by a quarter after calmTime below calmMisses a second.
	busyMisses, calmMisses = 2000, 200
	calmTime               = 30 * time.Second
)

// Cache is a block cache whose size follows the need. Its methods may be called concurrently, as long
// as its creator or a database has a reference.
type Cache struct {
	blocks *pebble.Cache

	// mu guards the following fields. No lock is taken under it.
	mu sync.Mutex
	// budget is the size that Fit allows, in bytes. Pebble charges memtables to it too.
	budget int64
	// memTables is Pebble's usual charge for memtables, in bytes.
	memTables int64
	// holders counts the calls of Hold that are not released, and before is the size at the first.
	holders int
	before  int64
	// unreserve ends the reservation that keeps Pebble within the limit.
	unreserve func()
	// misses is Pebble's count at the last Fit, and calm the time since they were frequent.
	misses int64
	calm   time.Duration
}

// NewCache returns a cache of at most so many bytes. The caller must call Unref.
func NewCache(bytes int64) *Cache {
	return &Cache{blocks: pebble.NewCache(bytes), budget: bytes, unreserve: func() {}}
}

// Unref drops the creator's reference.
func (c *Cache) Unref() { c.blocks.Unref() }

// addDatabase notes a database that uses the cache. It has one memtable in use, and one that is being flushed
// or kept for reuse.
func (c *Cache) addDatabase(memTableBytes uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memTables += 2 * int64(memTableBytes)
}

// limitLocked evicts blocks until they fit into the given size together with the memtables, and keeps the cache
// from growing beyond it.
func (c *Cache) limitLocked(bytes int64) {
	c.unreserve()
	c.unreserve = c.blocks.Reserve(int(max(c.blocks.MaxSize()-bytes, 0)))
}

// Hold keeps the cache from growing much until release is called. It is for walks over everything,
// whose blocks are not read again.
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
			c.shrinkLocked(c.before) // Otherwise successive walks would fill it.
			c.misses = c.blocks.Metrics().Misses
		}
	})
}

// shrinkLocked evicts the blocks above the given size, and restores the budget as the limit. Pebble does not
// report what it charges for memtables at the moment, so the limit is lowered in steps.
func (c *Cache) shrinkLocked(size int64) {
	limit := c.blocks.Size() + c.memTables
	for excess := c.blocks.Size() - size; excess > 0 && limit > size; excess = c.blocks.Size() - size {
		limit = max(limit-max(excess, evictionStep), size)
		c.limitLocked(min(limit, c.budget))
	}
	c.limitLocked(c.budget)
}

// Fit sets the cache's size by the misses since the last call, which was elapsed ago. The size is
// never below least, and is least if elapsed is 0. Fit reports whether blocks may have been freed.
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
	case c.holders > 0: // The misses are the walk's.
	case float64(misses) > busyMisses*elapsed.Seconds():
		// LSM compactions miss too, but add no blocks: the last growth must be in use.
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
