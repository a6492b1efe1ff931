package engine_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestCacheFollowsMisses checks that the cache's size follows the miss rate. The database holds 24 MiB, and
// the cache may grow to 64 MiB.
func TestCacheFollowsMisses(t *testing.T) {
	const (
		least    = 4 << 20
		rows     = 3000
		rowBytes = 8 << 10
	)
	cache := engine.NewCache(64 << 20)
	defer cache.Unref()
	db, err := engine.Open(engine.Config{
		Dir: "db", FS: engine.NewMem(), Cache: cache, MemTableBytes: 256 << 10,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	cache.Fit(0, least)
	for i := 0; i < rows; i += 10 {
		set(t, db, 'a', i, 10, fmt.Sprintf("%0*d", rowBytes, i))
	}
	require.NoError(t, db.Flush())
	walk := func() (cached int64) {
		it, err := db.NewIter(nil)
		require.NoError(t, err)
		for it.First(); it.Valid(); it.Next() {
			require.Len(t, it.Value(), rowBytes)
		}
		require.NoError(t, it.Close())
		return db.Metrics().BlockCache.Size
	}
	// scanAndFit scans the database several times, with calls of Fit in between. It returns the cache's size.
	scanAndFit := func(elapsed time.Duration) int64 {
		for range 5 {
			walk()
			cache.Fit(elapsed, least)
		}
		return walk()
	}

	require.LessOrEqual(t, scanAndFit(time.Minute), int64(least), "rare misses")
	release := cache.LimitGrowth()
	require.LessOrEqual(t, scanAndFit(time.Millisecond), int64(least), "frequent misses of a scan under LimitGrowth")
	release()
	for range 5 {
		require.LessOrEqual(t, walk(), int64(least), "frequent misses with SkipGrowth")
		cache.SkipGrowth()
		cache.Fit(time.Millisecond, least)
	}
	require.GreaterOrEqual(t, scanAndFit(time.Millisecond), int64(rows*rowBytes), "frequent misses")

	for range 20 {
		cache.Fit(time.Minute, least)
	}
	require.LessOrEqual(t, db.Metrics().BlockCache.Size, int64(least), "no more misses")
}

// TestLimitGrowthAllowsForMemTables caps the block cache with Cache.LimitGrowth. Pebble counts memtables against the
// cache's size, so the cap must be high enough for both memtables and blocks.
func TestLimitGrowthAllowsForMemTables(t *testing.T) {
	const (
		memTableBytes = 16 << 20
		rows          = 4500
		rowBytes      = 8 << 10
	)
	cache := engine.NewCache(128 << 20)
	defer cache.Unref()
	db, err := engine.Open(engine.Config{
		Dir: "db", FS: engine.NewMem(), Cache: cache, MemTableBytes: memTableBytes,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	for i := 0; i < rows; i += 10 {
		set(t, db, 'a', i, 10, fmt.Sprintf("%0*d", rowBytes, i))
	}
	require.NoError(t, db.Flush())
	require.EqualValues(t, memTableBytes, db.Metrics().MemTable.Size)
	cached := func() int64 { return db.Metrics().BlockCache.Size }
	read := func(n int) {
		it, err := db.NewIter(nil)
		require.NoError(t, err)
		for it.First(); it.Valid() && n > 0; it.Next() {
			require.Len(t, it.Value(), rowBytes)
			n--
		}
		require.NoError(t, it.Close())
	}

	release := cache.LimitGrowth()
	read(rows / 4)
	require.Greater(t, cached(), int64(rows/4*rowBytes), "an empty cache must grow during LimitGrowth")
	release()

	read(rows / 4)
	before := cached()
	cache.LimitGrowth()()
	require.Equal(t, before, cached(), "a walk that reads nothing evicts nothing")

	release = cache.LimitGrowth()
	read(rows)
	require.Greater(t, cached(), 2*before)
	release()
	require.LessOrEqual(t, cached(), before)
	require.Greater(t, cached(), before*3/4)
}
