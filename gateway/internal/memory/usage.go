package memory

import (
	"bytes"
	"fmt"
	"os"
	"runtime/metrics"
	"strconv"
	"time"
)

const (
	// The member leaves a reserve free for the kernel, for its own code, and for the bytes that arrive between two
	// measurements. It is 1/smallReserveShare of the limit up to maxSmallReserveBytes, and at least 1/reserveShare.
	smallReserveShare    = 6
	maxSmallReserveBytes = 128 << 20
	reserveShare         = 12
	// The next measurement is due before memory that fills at maxBytesPerSecond could reach the reserve.
	maxBytesPerSecond = 1 << 30
	minInterval       = 20 * time.Millisecond
	maxInterval       = time.Second
)

// Usage is a measurement of the memory that the process really uses.
type Usage struct {
	// ResidentBytes is the memory that the kernel cannot reclaim.
	ResidentBytes int64
	// LiveBytes is the same without the garbage in Go's heap. It misses what has been allocated since the last collection.
	LiveBytes int64
	// IsHeapFull is set if Go's heap is so near its limit that the collector runs all the time.
	IsHeapFull bool
}

// ReadUsage measures this process. It needs Linux.
func ReadUsage() (Usage, error) {
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return Usage{}, fmt.Errorf("memory: %w", err)
	}
	var pages [3]int64 // mapped, resident, and resident ones that files back
	fields := bytes.Fields(text)
	for i := range min(len(fields), len(pages)) {
		if pages[i], err = strconv.ParseInt(string(fields[i]), 10, 64); err != nil {
			return Usage{}, fmt.Errorf("memory: cannot read /proc/self/statm: %w", err)
		}
	}
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/gomemlimit:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }
	goBytes := value(0) - value(1)
	garbageBytes := max(value(2)-value(4), 0) + value(3)
	residentBytes := (pages[1] - pages[2]) * int64(os.Getpagesize())
	return Usage{
		ResidentBytes: residentBytes,
		LiveBytes:     max(residentBytes-garbageBytes, 0),
		IsHeapFull:    goBytes-garbageBytes >= value(5)/10*9,
	}, nil
}

func reserveBytes(limitBytes int64) int64 {
	return max(min(limitBytes/smallReserveShare, maxSmallReserveBytes), limitBytes/reserveShare)
}

// Pressure judges the usage under the given limit.
func (u Usage) Pressure(limitBytes int64) Pressure {
	reserve := reserveBytes(limitBytes)
	freeBytes := limitBytes - u.ResidentBytes
	// The collector needs room as well.
	collectableBytes := limitBytes - u.LiveBytes
	switch {
	case freeBytes < reserve*2/3:
		return PressureCritical
	case freeBytes < reserve:
		return PressureHigh
	case collectableBytes > limitBytes/2:
		return PressureNone
	case collectableBytes < reserve*7/4, u.IsHeapFull:
		return PressureHigh
	}
	return PressureSome
}

// Interval returns the time until the next measurement.
func (u Usage) Interval(limitBytes int64) time.Duration {
	seconds := float64(limitBytes-reserveBytes(limitBytes)-u.ResidentBytes) / maxBytesPerSecond
	return time.Duration(min(max(seconds, minInterval.Seconds()), maxInterval.Seconds()) * float64(time.Second))
}
