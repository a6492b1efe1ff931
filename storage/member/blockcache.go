package member

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// The block cache's minimum capacity is the sum of:
	//   - baseCacheBytes
	//   - the size of two memtables
	//   - the store's size divided by storeSizeDivisor, for indexes and filters
	baseCacheBytes   = 16 << 20
	storeSizeDivisor = 16

	fitInterval = 250 * time.Millisecond
	// Freed blocks are returned to the operating system at most once per returnInterval.
	returnInterval = 5 * time.Second
)

// fitCache adapts the size of the state's block cache until ctx ends.
func fitCache(ctx context.Context, cache *engine.Cache, memTableBytes uint64, storeSize func() int64) {
	minCapacity := func() int64 { return baseCacheBytes + 2*int64(memTableBytes) + storeSize()/storeSizeDivisor }
	cache.Fit(0, minCapacity())
	// Cache sizing depends on real elapsed time, so use the real clock. That also keeps this ticker from disturbing
	// tests that use a fake clock.
	c := clock.Real{}
	ticker := c.NewTicker(fitInterval)
	defer ticker.Stop()
	lastFit, lastReturn, freed := c.Now(), c.Now(), false
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		now := c.Now()
		freed = cache.Fit(max(now.Sub(lastFit), fitInterval), minCapacity()) || freed
		lastFit = now
		if freed && now.Sub(lastReturn) >= returnInterval {
			engine.ReturnMemory()
			lastReturn, freed = now, false
		}
	}
}
