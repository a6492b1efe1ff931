package sysmon

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// KeepAwake is active only between minRate and maxRate writes per second. Outside this range it saves no CPU time.
	minRate = 50
	maxRate = 5000
	// KeepAwake pauses while the process uses more than maxProcessors CPU cores. KeepAwake occupies one of the
	// GOMAXPROCS scheduler slots, and a busy server may need them all.
	maxProcessors = 1
	// sampleInterval is how often the load is measured.
	sampleInterval = 250 * time.Millisecond

	// holdMillis is how long KeepAwake blocks in each system call. It must be below 10 ms, because a longer call makes
	// Go's monitor thread intervene and go back to polling rapidly.
	holdMillis = 8
)

// KeepAwake saves CPU time under moderate load. Go's monitor thread (sysmon) does a costly burst of polling each time
// it wakes up. KeepAwake avoids these bursts by never letting that thread fall asleep.
//
// KeepAwake runs until ctx ends. writeCount returns the number of writes that the server has made so far.
func KeepAwake(ctx context.Context, c clock.Clock, writeCount func() int64) {
	keepAwake(ctx, c, writeCount, CPUTime, hold)
}

func keepAwake(ctx context.Context, c clock.Clock, writes func() int64, cpuTime func() time.Duration, hold func()) {
	for isModerateLoad := false; ctx.Err() == nil; {
		began := c.Now()
		writesBefore := writes()
		cpuBefore := cpuTime()
		if isModerateLoad {
			for ctx.Err() == nil && c.Since(began) < sampleInterval {
				hold()
			}
		} else {
			ticker := c.NewTicker(sampleInterval) // Unlike a timer, a ticker may share its wake-up with others.
			select {
			case <-ticker.C():
			case <-ctx.Done():
			}
			ticker.Stop()
		}
		elapsed := c.Since(began)
		rate := float64(writes()-writesBefore) / elapsed.Seconds()
		isModerateLoad = rate >= minRate && rate <= maxRate && cpuTime()-cpuBefore <= maxProcessors*elapsed
	}
}

// CPUTime returns the CPU time that the process has used.
func CPUTime() time.Duration {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // It fails only for invalid arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// hold keeps Go's monitor thread awake for holdMillis. It waits in a system call. The wait uses no CPU, but the monitor
// thread sees the process as busy.
func hold() {
	_, _ = unix.Poll(nil, holdMillis) // An interruption only shortens the wait, which is harmless.
	// Yield to avoid being preempted. After a preemption, Go's monitor thread polls rapidly, which wastes CPU time.
	runtime.Gosched()
}
