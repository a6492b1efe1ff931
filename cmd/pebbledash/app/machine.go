package app

import (
	"errors"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// manyProcessors is the processor count at and above which GOMAXPROCS keeps Go's default.
const manyProcessors = 8

// shareProcessors doubles GOMAXPROCS on a machine with few processors, unless the environment sets it. With only one
// thread for each processor, long work such as a list, a flush or an LSM compaction keeps other goroutines waiting for
// ten milliseconds, until Go preempts it. Extra threads help because the kernel switches between threads much sooner.
func shareProcessors(logger *slog.Logger) {
	before := runtime.GOMAXPROCS(0)
	n, why := threads(runtime.NumCPU(), before, os.Getenv("GOMAXPROCS") != "")
	if n != before {
		runtime.GOMAXPROCS(n)
	}
	logger.Info("using GOMAXPROCS", "threads", n, "processors", runtime.NumCPU(), "reason", why)
}

// minCalmThreads is the least GOMAXPROCS at which one thread can be spared for calmMonitor.
const minCalmThreads = 5

// calmMonitor keeps the runtime's monitor thread from polling during each sync of the log. See package sysmon.
func (j *joined) calmMonitor() {
	if runtime.GOMAXPROCS(0) >= minCalmThreads {
		j.background.Go(func() { sysmon.Calm(j.lifetime, j.env.Clock, j.member.Revision) })
	}
}

// threads chooses the value for GOMAXPROCS, and returns it with the reason. The parameter "now" holds Go's default: the
// number of processors, or fewer if the container has a CPU quota.
func threads(processors, now int, given bool) (n int, why string) {
	switch {
	case given:
		return now, "GOMAXPROCS is set"
	case now < processors:
		// More threads would use up the quota sooner. The kernel would then stop the whole process, including
		// heartbeats, for the rest of the quota period.
		return now, "the control group has a CPU quota"
	case now < manyProcessors:
		n = 2 * now
		if n+1 >= minCalmThreads {
			n++ // for calmMonitor
		}
		return n, "extra threads reduce latency on few processors"
	}
	return now, "one thread per processor"
}

// The default of each memory flag is capped at a fraction of the memory limit: 1/cacheShare or 1/memTableShare. The
// caps have no effect if the limit is 2 GiB or more.
const (
	cacheShare    = 8
	memTableShare = 64
	minCacheMiB   = 8
	minTableMiB   = 4
	// memTables is the peak memory of all memtables, in units of --memtable-mib. The state has two memtables of one
	// unit each. If the raft log is still in a Pebble database and has not been moved to files, that database adds two
	// memtables of two units each.
	memTables = 6
	// 1/spareShare of the memory limit is reserved for stacks, code and kernel memory.
	spareShare = 10
	// The heap gets at least 1/minHeapShare of the memory limit, regardless of the flags. With less, the collector
	// would run all the time.
	minHeapShare = 4
)

// useMemory keeps the process within the memory limit of its control group, above which the kernel
// kills it. It does not override flags or GOMEMLIMIT.
func useMemory(c *options.CompletedConfig, logger *slog.Logger) {
	limit, err := memlimit.FromCgroup()
	switch {
	case errors.Is(err, memlimit.ErrNoLimit), errors.Is(err, memlimit.ErrNoCgroup), errors.Is(err, memlimit.ErrCgroupsNotSupported):
		return
	case err != nil:
		logger.Warn("cannot read the control group's memory limit, assuming there is none", "error", err)
		return
	}
	heap := fitMemory(c, limit)
	why := "the rest of the control group's limit"
	if os.Getenv("GOMEMLIMIT") != "" {
		heap, why = debug.SetMemoryLimit(-1), "GOMEMLIMIT is set"
	} else {
		debug.SetMemoryLimit(heap)
	}
	logger.Info("memory", "limit_mib", limit>>20, "heap_mib", heap>>20, "reason", why,
		"block_cache_mib", c.CacheBytes>>20, "memtable_mib", c.MemTableBytes>>20, "watch_cache_mib", c.WatchCacheBytes>>20)
}

// fitMemory lowers the memory flags to fit into limit, which is in bytes. It leaves explicitly set flags unchanged.
// It returns the bytes that remain for Go's heap.
func fitMemory(c *options.CompletedConfig, limit uint64) (heap int64) {
	limitMiB := int64(min(limit, math.MaxInt64) >> 20)
	fit := func(flag string, bytes, share, least int64) int64 {
		most := max(limitMiB/share, least)
		for _, section := range c.Flags.FlagSets {
			f := section.Lookup(flag)
			if f == nil || f.Changed || bytes>>20 <= most {
				continue
			}
			_ = f.Value.Set(strconv.FormatInt(most, 10)) // Update the flag so that /flagz shows it. A number always parses.
			return most << 20
		}
		return bytes
	}
	c.CacheBytes = fit("block-cache-mib", c.CacheBytes, cacheShare, minCacheMiB)
	c.MemTableBytes = uint64(fit("memtable-mib", int64(c.MemTableBytes), memTableShare, minTableMiB))
	c.WatchCacheBytes = fit("watch-cache-max-mib", c.WatchCacheBytes, cacheShare, minCacheMiB)
	heap = limitMiB << 20
	least := heap / minHeapShare
	heap -= heap / spareShare
	if engine.OutsideHeap {
		heap -= c.CacheBytes + memTables*int64(c.MemTableBytes)
	}
	return max(heap, least)
}
