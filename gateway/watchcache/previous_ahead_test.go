package watchcache

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The events of deletions are small, however large their previous values are.
func TestLoadPreviousIsBounded(t *testing.T) {
	const keys, valuesPerChunk = 100, 4
	r := newRig(t, Config{ChunkBytes: valuesPerChunk << 10})
	var events []*Event
	for i := range keys {
		r.store.apply(change{strconv.Itoa(i), strings.Repeat("v", 1<<10)})
		events = append(events, newEvent(r.store.apply(change{key: strconv.Itoa(i)})[0]))
	}
	loaded := r.hub.LoadPrevious(events)
	require.GreaterOrEqual(t, loaded, valuesPerChunk)
	require.LessOrEqual(t, loaded, valuesPerChunk+maxPreviousHelpers)
	require.EqualValues(t, loaded, r.store.previous.Load())
	require.Empty(t, r.hub.previousHelpers)
	for _, e := range events {
		encoded, err := r.hub.WithPrevious(e)
		require.NoError(t, err)
		require.Greater(t, len(encoded), 1<<10)
	}
	require.EqualValues(t, keys, r.store.previous.Load(), "each value is read once")
}
