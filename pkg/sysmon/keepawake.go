package sysmon

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// minRate and maxRate bound the writes per second at which KeepAwake holds a P (a processor of Go's scheduler).
	// Below minRate, that costs more than it saves. Above maxRate, the process is rarely idle anyway.
	minRate, maxRate = 50, 5000
	// maxProcessors is the highest CPU use, in cores, at which KeepAwake holds a P. A busier process may need all its
	// Ps.
	maxProcessors = 1
	// sampleInterval is how often the load is measured.
	sampleInterval = 250 * time.Millisecond

	// holdMillis is how long each system call blocks. It must be below 10 ms, or the monitor thread takes the P away
	// and resumes its fast polling.
	holdMillis = 8
)

// KeepAwake saves CPU time by preventing costly wake-ups of the Go runtime's monitor thread. Under moderate load, it
// holds one P in a system call, so that the monitor never falls asleep (see doc.go).
//
// It runs until ctx ends. writeCount returns the number of writes that the server has made so far.
func KeepAwake(ctx context.Context, c clock.Clock, writeCount func() int64) {
	keepAwake(ctx, c, writeCount, CPUTime, hold)
}

func keepAwake(ctx context.Context, c clock.Clock, writes func() int64, cpuTime func() time.Duration, hold func()) {
	for moderate := false; ctx.Err() == nil; {
		began, writesBefore, cpuBefore := c.Now(), writes(), cpuTime()
		if moderate {
			for ctx.Err() == nil && c.Since(began) < sampleInterval {
				hold()
			}
		} else {
			timer := c.NewTimer(sampleInterval)
			select {
			case <-timer.C():
			case <-ctx.Done():
				timer.Stop()
			}
		}
		elapsed := c.Since(began)
		rate := float64(writes()-writesBefore) / elapsed.Seconds()
		moderate = rate >= minRate && rate <= maxRate && cpuTime()-cpuBefore <= maxProcessors*elapsed
	}
}

// CPUTime returns the CPU time that the process has used.
func CPUTime() time.Duration {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // It fails only for invalid arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// hold blocks in a system call for holdMillis, and keeps its P meanwhile.
func hold() {
	_, _ = unix.Poll(nil, holdMillis) // An interruption only shortens the wait, which is harmless.
	// Yield, or the monitor thread would take the P away once this goroutine has run for 10 ms.
	runtime.Gosched()
}
