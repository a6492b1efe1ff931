package app

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// An idle process returns its unused memory to the operating system, unless the amount is small.
func TestScavengeWhenIdle(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	ctx, cancel := context.WithCancel(t.Context())
	uses := make(chan heapUse)
	freed := make(chan struct{}, 1)
	var worker sync.WaitGroup
	worker.Go(func() {
		scavengeWhenIdle(ctx, clk, func() heapUse { return <-uses }, func() { freed <- struct{}{} })
	})
	uses <- heapUse{collections: 1, returnable: minReturnBytes}
	clk.WaitForTimers(1)
	for _, c := range []struct {
		use  heapUse
		want bool
	}{
		{heapUse{2, minReturnBytes, 0}, false}, // A collection ran, so the process is not idle.
		{heapUse{2, minReturnBytes - 1, 0}, false},
		{heapUse{2, minReturnBytes, 0}, true},
		{heapUse{3, 0, 0}, false},
		{heapUse{4, minReturnBytes, 0}, false},
		{heapUse{4, minReturnBytes, 0}, true},
		{heapUse{5, minReturnBytes, 1 << 30}, false}, // Marking a large heap costs too much for that.
		{heapUse{5, ampleReturnBytes, 1 << 30}, true},
	} {
		clk.Advance(idleInterval)
		uses <- c.use
		if c.want {
			<-freed
			uses <- heapUse{c.use.collections + 1, 0, 0}
		}
		require.Empty(t, freed, c)
	}
	cancel()
	worker.Wait()
}

func TestReadHeap(t *testing.T) {
	use := readHeap()
	require.Less(t, use.returnable, uint64(1<<40))
}
