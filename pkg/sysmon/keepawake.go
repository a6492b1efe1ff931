package sysmon

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// KeepAwake holds a P (a processor of Go's scheduler) only while the number of writes per second is between minRate
	// and maxRate. Below minRate, holding a P costs more than it saves. Above maxRate, the process is rarely idle
	// anyway.
	minRate, maxRate = 50, 5000
	// KeepAwake holds a P (a processor of Go's scheduler) only while the process uses at most maxProcessors CPU cores.
	// A busier process may need all its Ps.
	maxProcessors = 1
	// sampleInterval is how often the load is measured.
	sampleInterval = 250 * time.Millisecond

	// holdMillis is how long each system call of [KeepAwake] blocks. It must be below 10 ms. If a call holds its P (a
	// processor of Go's scheduler) for 10 ms, the runtime's monitor thread takes the P away. The monitor then resumes
	// the fast polling that KeepAwake is meant to prevent.
	holdMillis = 8
)

// KeepAwake saves CPU time by keeping the Go runtime's monitor thread from going to sleep. Each time the monitor wakes
// up, it polls rapidly; if it stays awake, it backs off to slow polling. The monitor goes to sleep only when all Ps
// (logical processors) are idle. So under moderate load, KeepAwake occupies one P with a blocking system call.
//
// KeepAwake runs until ctx ends. writeCount must return the number of writes that the server has made so far.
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

// hold blocks in a system call for holdMillis. The calling goroutine keeps its P (the Go scheduler's processor)
// during the call.
func hold() {
	_, _ = unix.Poll(nil, holdMillis) // An interruption only shortens the wait, which is harmless.
	// Yield between system calls. Otherwise the runtime's monitor thread would see that this goroutine has run for 10
	// ms, and would take away its P.
	runtime.Gosched()
}
