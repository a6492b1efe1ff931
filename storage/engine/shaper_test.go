package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// simulatedDisk returns how long a sync takes that begins at the given time.
type simulatedDisk func(at time.Duration) time.Duration

const simulatedSyncBytes = 32 << 10

// fastDisk writes 160 MB/s.
func fastDisk(time.Duration) time.Duration { return 200 * time.Microsecond }

// throttledDisk has an allowance for each 100 ms, like a control group.
func throttledDisk(bytesPerSecond int) simulatedDisk {
	const period = 100 * time.Millisecond
	var ends time.Duration
	var used int
	return func(at time.Duration) (took time.Duration) {
		if at < ends && used >= bytesPerSecond/10 {
			took = ends - at
		}
		if at+took >= ends {
			ends, used = (at+took).Truncate(period)+period, 0
		}
		used += simulatedSyncBytes
		return took + fastDisk(at)
	}
}

// shapedWriter syncs without a break.
type shapedWriter struct {
	shaper
	at time.Duration
}

// run returns the bytes per second, and the p99 of the time that a small write would have waited for the current sync.
func (w *shapedWriter) run(disk simulatedDisk, length time.Duration) (bytesPerSecond float64, p99 time.Duration) {
	var waits []time.Duration
	for probe, end := w.at, w.at+length; w.at < end; {
		delay, _ := w.reserve(time.Unix(0, int64(w.at)), simulatedSyncBytes, maxShapingDelay)
		w.at += delay
		took := disk(w.at)
		w.at += took
		w.observe(time.Unix(0, int64(w.at)), simulatedSyncBytes, took)
		bytesPerSecond += simulatedSyncBytes / length.Seconds()
		for ; probe < w.at; probe += time.Millisecond {
			waits = append(waits, w.at-probe)
		}
	}
	slices.Sort(waits)
	return bytesPerSecond, waits[len(waits)*99/100]
}

func TestShapedDiskDoesNotPause(t *testing.T) {
	for _, limit := range []int{5e6, 10e6, 50e6} {
		w, disk := new(shapedWriter), throttledDisk(limit)
		_, p99 := w.run(disk, shapingWindow)
		require.Greater(t, p99, 3*minPause, "the disk is not throttled")
		w.run(disk, 2*trialPeriod)
		_, p99 = w.run(disk, shapingPeriod-2*trialPeriod)
		require.Less(t, p99, minPause)
		// Each period begins with a window of pauses.
		rate, p99 := w.run(disk, 2*time.Minute)
		require.Less(t, p99, 3*minPause)
		require.Greater(t, rate, 0.85*float64(limit))

		w.run(fastDisk, shapingPeriod+shapingWindow)
		rate, _ = w.run(fastDisk, time.Second)
		require.Greater(t, rate, 160e6, "the shaping outlasts the throttle")
	}
}

func TestHiccupIsSoonForgotten(t *testing.T) {
	w := new(shapedWriter)
	w.run(throttledDisk(3e6), 2*shapingWindow)
	require.Positive(t, w.bytesPerSecond)
	w.run(fastDisk, trialPeriod)
	rate, _ := w.run(fastDisk, time.Second)
	require.Greater(t, rate, 160e6)
}

func TestOtherPausesCostLittle(t *testing.T) {
	// pausing stops for a while in each period, whatever it writes.
	pausing := func(pause, period time.Duration) simulatedDisk {
		return func(at time.Duration) time.Duration { return max(pause-at%period, 0) + fastDisk(at) }
	}
	often := pausing(70*time.Millisecond, 100*time.Millisecond)
	for name, disk := range map[string]simulatedDisk{
		"hiccups": pausing(time.Second, 3*time.Second),
		"often":   often,
		"slow":    func(time.Duration) time.Duration { return 2 * minPause },
		"bad seconds": func(at time.Duration) time.Duration {
			if at%(3*time.Second) > 2*time.Second {
				return often(at)
			}
			return fastDisk(at)
		},
	} {
		const length = 2 * time.Minute
		unshaped := 0.
		for at := time.Duration(0); at < length; at += disk(at) {
			unshaped += simulatedSyncBytes / length.Seconds()
		}
		rate, _ := new(shapedWriter).run(disk, length)
		require.Greater(t, rate, 0.8*unshaped, name)
	}
}
