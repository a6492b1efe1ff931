package watchcache

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// deletions returns small events whose previous values are only in the store.
func (r *rig) deletions(keys, valueBytes int) (events []*Event) {
	for i := range keys {
		r.store.apply(change{strconv.Itoa(i), strings.Repeat("v", valueBytes)})
		events = append(events, newEvent(r.store.apply(change{key: strconv.Itoa(i)})[0]))
	}
	return events
}

func TestLoadPreviousIsBounded(t *testing.T) {
	const keys = 100
	for _, c := range []struct{ valueBytes, minReads, maxReads int }{{32 << 10, 32, 32 + maxPreviousHelpers}, {256 << 10, 1, 1}} {
		r := newRig(t, Config{})
		events := r.deletions(keys, c.valueBytes)
		require.Positive(t, r.hub.LoadPrevious(events))
		require.GreaterOrEqual(t, int(r.store.previous.Load()), c.minReads)
		require.LessOrEqual(t, int(r.store.previous.Load()), c.maxReads)
		require.Empty(t, r.hub.previousHelpers)
		for _, e := range events {
			encoded, err := r.hub.WithPrevious(e)
			require.NoError(t, err)
			require.Greater(t, len(encoded), c.valueBytes)
		}
		require.EqualValues(t, keys, r.store.previous.Load(), "each value is read once")
	}
}

// panickingStore panics in all reads of previous values but the first.
type panickingStore struct{ *fakeStore }

func (s panickingStore) Previous(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	if s.previous.Add(1) > 1 {
		panic("a bug")
	}
	return s.versionBefore(key, rev), nil
}

func TestPanicOfHelperSparesProcess(t *testing.T) {
	r := newRig(t, Config{})
	r.hub.source = panickingStore{r.store}
	require.Panics(t, func() { r.hub.LoadPrevious(r.deletions(100, 1)) })
	require.Eventually(t, func() bool { return len(r.hub.previousHelpers) == 0 }, time.Minute, time.Millisecond)
	require.EqualValues(t, 2+maxPreviousHelpers, r.store.previous.Load())
}
