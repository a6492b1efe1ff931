package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The budget must stay small on a disk that is fast, but throttled to 1 MiB per 100 ms. Without a throttle it must grow.
func TestBudgetOnThrottledDisk(t *testing.T) {
	largestBudget := func(pause time.Duration) (largest int) {
		clk := clock.NewManual(time.Unix(0, 0))
		p := NewPacer(clk)
		for i, used := 0, 0; i < 2000; i++ {
			p.begin(1, &flight{began: clk.Now()}) // Another group is active.
			bytes, now := p.budget(2)
			f := flight{began: now, bytes: bytes, isLoading: bytes > minBudgetBytes, isLimited: true}
			p.begin(2, &f)
			used += bytes
			clk.Advance(time.Millisecond + time.Duration(used>>20)*pause)
			used %= 1 << 20
			p.end(f, true)
			largest = max(largest, bytes)
		}
		return largest
	}
	require.Less(t, largestBudget(100*time.Millisecond), 200<<10)
	require.Equal(t, maxInflightBytes, largestBudget(0))
}
