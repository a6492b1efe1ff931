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

// A quiet group's entry begins between two entries of a storm, and shares the sync of the second. Its delay is not that
// of an idle disk, so it must not raise the budget.
func TestSharedSyncIsNoBaseDelay(t *testing.T) {
	const bytesPerMillisecond = 10_000
	clk := clock.NewManual(time.Unix(0, 0))
	p := NewPacer(clk)
	for range 500 {
		quiet := flight{began: clk.Now(), bytes: 500}
		p.begin(1, &quiet)
		bytes, now := p.budget(2)
		require.Less(t, bytes, 20*bytesPerMillisecond)
		storm := flight{began: now, bytes: bytes, isLoading: bytes > minBudgetBytes, isLimited: true}
		p.begin(2, &storm)
		clk.Advance(time.Duration(1+bytes/bytesPerMillisecond) * time.Millisecond)
		p.end(quiet, true)
		p.end(storm, true)
	}
}

// If all syncs become slow, whatever their size, then the budget must grow within a few of them.
func TestBudgetFollowsSlowerDisk(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	p := NewPacer(clk)
	write := func(took time.Duration) int {
		p.begin(1, &flight{began: clk.Now()}) // Another group is active.
		bytes, now := p.budget(2)
		f := flight{began: now, bytes: bytes, isLoading: bytes > minBudgetBytes, isLimited: true}
		p.begin(2, &f)
		clk.Advance(took)
		p.end(f, true)
		return bytes
	}
	for range 200 {
		write(time.Millisecond)
	}
	p.budgetBytes = minBudgetBytes
	for range 12 {
		write(400 * time.Millisecond)
	}
	require.Greater(t, write(400*time.Millisecond), 1<<20)
}
