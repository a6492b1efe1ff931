package sysmon

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestKeepAwake checks that keepAwake holds a P (a processor of Go's scheduler) only under moderate load.
// It must start to hold the P after an interval of moderate load, and stop when the load ends.
func TestKeepAwake(t *testing.T) { synctest.Test(t, testKeepAwake) }

func testKeepAwake(t *testing.T) {
	c := clock.NewManual(time.Unix(0, 0))
	var writes, cpu atomic.Int64
	holds := 0
	// hold simulates one sampling interval. Every third interval is idle, and the others have a moderate load.
	hold := func() {
		if holds++; holds%3 != 0 {
			writes.Add(100)
		}
		c.Advance(sampleInterval)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		keepAwake(ctx, c, writes.Load, func() time.Duration { return time.Duration(cpu.Load()) }, hold)
	})
	synctest.Wait()
	for _, step := range []struct{ rate, processors, holds int }{{0, 0, 0}, {40, 0, 0}, {400, 0, 3}, {6000, 0, 3}, {400, 2, 3}, {4000, 1, 6}} {
		cpu.Add(int64(step.processors) * int64(sampleInterval))
		writes.Add(int64(float64(step.rate) * sampleInterval.Seconds()))
		c.Advance(sampleInterval)
		synctest.Wait()
		require.Equal(t, step.holds, holds, "after %d writes a second on %d processors", step.rate, step.processors)
	}
}

// BenchmarkSyscall counts the context switches of a process that alternates between a system call and a sleep. The
// count should be much lower with held=true, where Go's monitor thread is spared its costly wake-ups.
func BenchmarkSyscall(b *testing.B) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	switches := func() int64 {
		var usage unix.Rusage
		require.NoError(b, unix.Getrusage(unix.RUSAGE_SELF, &usage))
		return usage.Nvcsw
	}
	for _, held := range []bool{false, true} {
		b.Run(fmt.Sprint("held=", held), func(b *testing.B) {
			ctx := b.Context()
			go func() {
				for held && ctx.Err() == nil {
					hold()
				}
			}()
			before := switches()
			for b.Loop() {
				runtime.Gosched() // Mimic a goroutine that was just scheduled to serve a request.
				_, _ = unix.Poll(nil, 1)
				<-clock.Real{}.NewTimer(time.Millisecond).C()
			}
			b.ReportMetric(float64(switches()-before)/float64(b.N), "switches/op")
		})
	}
}
