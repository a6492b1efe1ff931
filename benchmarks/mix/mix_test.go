package mix

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorkloadOfLargeCluster(t *testing.T) {
	w := OfNodes(100_000, 1)
	c, err := NewCluster(nil)
	require.NoError(t, err)
	require.InEpsilon(t, 16_000, w.Writes(), 0.01)
	bytes := 0
	for r, n := range map[*resource]int{c.leases: w.Nodes, c.nodes: w.Nodes, c.pods: w.Pods, c.events: w.Events} {
		const samples = 1000
		for i := range samples {
			bytes += n / samples * len(r.value(&w, i, r.countUpdate(i)))
		}
		keys := map[string]bool{}
		all := Range(r.name)
		for i := range 10_000 {
			keys[string(r.key(i))] = true
		}
		require.Len(t, keys, 10_000)
		require.IsIncreasing(t, []string{string(all.Key), string(r.key(n)), string(all.RangeEnd)})
	}
	require.InEpsilon(t, 14e9, bytes, 0.03)
	require.InEpsilon(t, w.Writes()/2, OfNodes(10_000, 5).Writes(), 1e-9)
}

func TestWorkloadOfPodsRenewsLeases(t *testing.T) {
	require.InDelta(t, 150, OfPods(150_000).Renewals, 0)
	require.Positive(t, OfPods(1).Renewals)
}

func TestWatcherNoticesMissingEvents(t *testing.T) {
	w := &watcher{resource: &resource{name: Pods}}
	w.resource.noteWrite(0, 5)
	w.resource.noteWrite(1, 7)
	w.revision.Store(7)
	w.events.Store(1)
	require.False(t, w.isComplete())
	w.events.Store(2)
	require.True(t, w.isComplete())
}
