package statedb

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyRepeatedListsGrowTheCache(t *testing.T) {
	const storeBytes = 100 << 20
	var meter listMeter
	now := time.Unix(1, 0)
	list := func(after time.Duration, bytes int64) (isFirstPass bool) {
		now = now.Add(after)
		meter.bytes.Add(bytes)
		return meter.isFirstPass(now, storeBytes)
	}
	require.False(t, list(fitInterval, 1000), "a small list does not explain the misses")
	require.True(t, list(fitInterval, storeBytes/2))
	require.True(t, list(time.Second, storeBytes/2))
	require.False(t, list(time.Second, storeBytes/2), "a second pass")
	require.True(t, list(time.Minute, storeBytes/2), "a new series")
}
