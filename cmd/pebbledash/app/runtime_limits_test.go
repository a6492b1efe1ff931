package app

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

func TestChooseGOMAXPROCS(t *testing.T) {
	for _, c := range []struct {
		name            string
		processors, now int
		quota           float64
		given           bool
		want            int
	}{
		{"one processor", 1, 1, math.Inf(1), false, 2},
		{"a small machine", 2, 2, math.Inf(1), false, 5},
		{"a large one", 16, 16, math.Inf(1), false, 16},
		{"a container with a quota on a large one", 16, 2, 2, false, 2},
		{"half of a processor, of two", 2, 2, 0.5, false, 2},
		{"a quota that Go rounds up", 4, 4, 3.5, false, 4},
		{"a quota that cannot be used up", 2, 2, 2, false, 5},
		{"GOMAXPROCS on a small one", 2, 2, math.Inf(1), true, 2},
	} {
		n, why := chooseGOMAXPROCS(c.processors, c.now, c.quota, c.given)
		require.Equal(t, c.want, n, c.name)
		require.NotEmpty(t, why)
	}
}

// Go's default ignores the quota of an ancestor.
func TestThreadsUnderQuota(t *testing.T) {
	for quota, want := range map[float64]int{0.5: 2, 3.5: 4, 64: 16, math.Inf(1): 16} {
		require.Equal(t, want, threadsUnderQuota(16, quota), "quota %v", quota)
	}
	require.Equal(t, 1, threadsUnderQuota(1, 0.5))
}

func TestFitMemory(t *testing.T) {
	const mib = 1 << 20
	outside := func(bytes int64) int64 {
		if engine.OutsideHeap {
			return bytes
		}
		return 0
	}
	for _, c := range []struct {
		name                              string
		limit                             uint64
		args                              []string
		cache, memTable, watchCache, heap int64
	}{
		{"much", 10000 * mib, nil, 1250, 32, 1250, 8904 - outside(1250+2*32)},
		{"little", 320 * mib, nil, 40, 4, 40, 248 - outside(40+2*4)},
		{"a cache that is smaller than a burst", 160 * mib, nil, 20, 4, 20, 124 - outside(32+2*4)},
		{"hardly any", 40 * mib, nil, 8, 4, 8, max(10, 31-outside(32+2*4))},
		{"flags stay", 640 * mib, []string{"--block-cache-mib=200", "--memtable-mib=32", "--watch-cache-max-mib=256"}, 200, 32, 256, max(160, 496-outside(200+2*32))},
		{"no limit", 1 << 63, nil, 4096, 32, 4096, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := testConfig(t, c.args...)
			heap := fitMemory(cfg, c.limit)
			require.Equal(t, c.cache*mib, cfg.CacheBytes)
			require.Equal(t, uint64(c.memTable*mib), cfg.MemTableBytes)
			require.Equal(t, c.watchCache*mib, cfg.WatchCacheBytes)
			if c.heap > 0 {
				require.Equal(t, c.heap*mib, heap)
			}
			require.Positive(t, heap)
		})
	}
}
