package statedb

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// The block cache's minimum capacity is the sum of:
	//   - the size of two memtables
	//   - the store's size divided by storeSizeDivisor, for indexes and filters
	//   - minBaseCacheBytes and the same share again, together at most maxBaseCacheBytes, which a busy store always gets
	minBaseCacheBytes = 4 << 20
	maxBaseCacheBytes = 16 << 20
	storeSizeDivisor  = 16

	// The sizes are checked every fitInterval, or every calmFitInterval while misses and writes are few.
	fitInterval     = 250 * time.Millisecond
	calmFitInterval = time.Second
	// Freed blocks are returned to the operating system at most once per returnInterval.
	returnInterval = 5 * time.Second

	// A series of lists goes on while they read minListedBytes in a fitInterval, with pauses of less than maxListPause.
	minListedBytes = 1 << 20
	maxListPause   = 30 * time.Second
)

// listMeter tells whether long lists gain from a larger block cache. A starting kube-apiserver reads each object once, and
// growing the cache for that only costs time and memory. Lists that have read more than the whole store must be repeats.
type listMeter struct {
	// bytes counts the values that lists have read since the last call of isFirstPass.
	bytes atomic.Int64
	// seriesBytes counts those of the current series, which was last active at seriesAt. Only FitCache uses them.
	seriesBytes int64
	seriesAt    time.Time
}

// isFirstPass reports whether lists are busy, and may be reading their values for the first time.
func (l *listMeter) isFirstPass(now time.Time, storeBytes int64) bool {
	bytes := l.bytes.Swap(0)
	if bytes < minListedBytes {
		return false
	}
	if now.Sub(l.seriesAt) >= maxListPause {
		l.seriesBytes = 0
	}
	l.seriesBytes += bytes
	l.seriesAt = now
	return l.seriesBytes <= storeBytes
}

// minCacheBytes returns the block cache's minimum capacity. Pebble counts the memtables against it.
func minCacheBytes(storeBytes int64, memTables *memTableFitter) int64 {
	share := storeBytes / storeSizeDivisor
	base := min(minBaseCacheBytes+share, maxBaseCacheBytes)
	if memTables.isBusy {
		base = maxBaseCacheBytes
	}
	return memTables.reservedBytes + share + base
}

// FitCache adapts the memory of the state's block cache and memtables until ctx ends. measureStore returns the size of
// all versions in the state.
func (st *State) FitCache(ctx context.Context, measureStore func() int64) {
	// Cache sizing depends on real elapsed time, so use the real clock. That also keeps this timer from disturbing
	// tests that use a fake clock.
	c := clock.Real{}
	memTables := newMemTableFitter(st, c.Now())
	st.cache.Fit(0, minCacheBytes(measureStore(), memTables))
	timer := c.NewTimer(fitInterval)
	defer timer.Stop()
	lastFit := c.Now()
	lastReturn := c.Now()
	freed := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C():
		}
		now := c.Now()
		storeBytes := measureStore()
		if st.env.Err() == nil {
			st.db.MeasureLevelZero()
		}
		if st.lists.isFirstPass(now, storeBytes) {
			st.cache.SkipGrowth()
		}
		freed = memTables.fit(ctx, now, storeBytes) || freed
		freed = st.cache.Fit(max(now.Sub(lastFit), fitInterval), minCacheBytes(storeBytes, memTables)) || freed
		lastFit = now
		if freed && now.Sub(lastReturn) >= returnInterval {
			engine.ReturnMemory()
			lastReturn = now
			freed = false
		}
		if st.cache.IsCalm() && !memTables.isBusy {
			timer.Reset(calmFitInterval)
		} else {
			timer.Reset(fitInterval)
		}
	}
}

// ShrinkCache halves the block cache, and returns its memory to the operating system. FitCache lets it grow again.
func (st *State) ShrinkCache() {
	st.cache.Halve()
	engine.ReturnMemory()
}

// NoteListed records that a list has read this many bytes of values.
func (st *State) NoteListed(bytes int64) { st.lists.bytes.Add(bytes) }

// LimitCacheGrowth keeps a long scan from enlarging the block cache, until end is called.
func (st *State) LimitCacheGrowth() (end func()) { return st.cache.LimitGrowth() }
