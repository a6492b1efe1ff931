package app

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestPacer checks the heap's headroom (the memory that may be allocated between two garbage collections) while a store
// becomes busy, grows, and becomes idle again.
func TestPacer(t *testing.T) {
	const mib = 1 << 20
	p := pacer{headroom: 64 * mib}
	look := func(times int, collections, live uint64) (percent int) {
		for range times {
			percent = p.observe(paceInterval, collections, live)
		}
		return percent
	}
	require.Equal(t, 800, look(1, 1, mib), "one collection does not show a rate")
	look(2, 2, 20*mib)
	require.EqualValues(t, 128*mib, p.headroom, "five collections within a second")
	look(2, 3, 20*mib)
	require.EqualValues(t, 148*mib, p.headroom, "capped at the live heap plus extraHeadroom")
	look(3, 1, 400*mib)
	require.EqualValues(t, 296*mib, p.headroom)
	look(190, 0, 400*mib)
	require.EqualValues(t, 296*mib, p.headroom, "the marking rate of this heap may still exceed lowMarkRate")
	look(10, 0, 400*mib)
	require.EqualValues(t, 148*mib, p.headroom)
	look(101, 0, 400*mib)
	require.EqualValues(t, 74*mib, p.headroom)
	look(101, 0, 400*mib)
	require.EqualValues(t, 50*mib, p.headroom, "an eighth of the live heap")
	require.Equal(t, 12, look(1, 0, 400*mib))
	require.Equal(t, 12, look(1, 0, 8000*mib), "the minimum applies even before the headroom is adjusted")

	// With a large live heap, the collector counts as busy even if it runs rarely, because each run marks many bytes.
	for range 6 {
		look(1, 1, 400*mib)
		look(7, 0, 400*mib)
	}
	require.EqualValues(t, 400*mib, p.headroom)
	for range 10 {
		look(20, 0, 10*mib)
	}
	require.EqualValues(t, minHeadroom, p.headroom)
	require.Equal(t, 80, look(1, 0, 10*mib))
}

// The headroom of a small heap follows the rate of allocations, up and down.
func TestPacerFollowsAllocations(t *testing.T) {
	const mib = 1 << 20
	p := pacer{headroom: minHeadroom}
	var allocated uint64
	for _, c := range []struct{ mibPerSecond, headroomMiB uint64 }{{3, 8}, {6, 16}, {60, 24}, {12, 24}, {0, 8}} {
		for range time.Minute / paceInterval {
			allocated += c.mibPerSecond * mib / uint64(time.Second/paceInterval)
			collections := allocated / p.headroom
			allocated %= p.headroom
			p.observe(paceInterval, collections, 12*mib)
		}
		require.Equal(t, c.headroomMiB, p.headroom/mib, "at %d MiB/s", c.mibPerSecond)
	}
}

// TestPaceHeap checks that paceHeap sets the GC percentage at the start, and afterwards ignores small changes.
func TestPaceHeap(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	ctx, cancel := context.WithCancel(t.Context())
	type reading struct{ collections, live uint64 }
	readings := make(chan reading)
	set := make(chan int, 1)
	var worker sync.WaitGroup
	worker.Go(func() {
		paceHeap(ctx, clk, func() (uint64, uint64) {
			r := <-readings
			return r.collections, r.live
		}, func(percent int) { set <- percent })
	})
	readings <- reading{7, 64 << 20}
	require.Equal(t, 12, <-set)
	clk.WaitForTimers(1)
	clk.Advance(paceInterval)
	readings <- reading{7, 68 << 20}
	clk.WaitForTimers(1)
	clk.Advance(calmPaceInterval)
	readings <- reading{8, 32 << 20}
	require.Equal(t, 25, <-set)
	cancel()
	worker.Wait()
	require.Empty(t, set)
}

func TestReadGCStats(t *testing.T) {
	collections, live := readGCStats()
	require.Less(t, collections, uint64(1<<40))
	require.Less(t, live, uint64(1<<40))
}
