package app

import (
	"cmp"
	"errors"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/openfiles"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// GOMAXPROCS is doubled only on machines with fewer than procsTuningThreshold processors.
const procsTuningThreshold = 8

// applyCPUQuota lowers GOMAXPROCS to the CPU quota of an ancestor of the control group. Go sees only the group's own.
func applyCPUQuota() {
	before := runtime.GOMAXPROCS(0)
	if n := threadsUnderQuota(before, cpuQuota(os.DirFS("/"))); n != before && os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(n)
	}
}

// threadsUnderQuota rounds a quota as Go does: up, and to at least 2.
func threadsUnderQuota(goDefault int, quota float64) int {
	return int(min(float64(goDefault), max(math.Ceil(quota), 2)))
}

// tuneGOMAXPROCS doubles GOMAXPROCS on a machine with few processors. An explicit GOMAXPROCS variable takes
// precedence.
func tuneGOMAXPROCS(logger *slog.Logger) {
	before := runtime.GOMAXPROCS(0)
	n, reason := chooseGOMAXPROCS(runtime.NumCPU(), before, cpuQuota(os.DirFS("/")), os.Getenv("GOMAXPROCS") != "")
	if n != before {
		runtime.GOMAXPROCS(n)
	}
	logger.Info("using GOMAXPROCS", "threads", n, "processors", runtime.NumCPU(), "reason", reason)
}

// warnOfFileLimit warns if the process may open too few files for its budget.
func warnOfFileLimit(logger *slog.Logger) {
	if limit := openfiles.Limit(); limit < openfiles.MinLimit {
		logger.Warn("the limit of open files is too low, so the member can fail under load; raise it, for example with LimitNOFILE",
			"limit", limit, "minimum", openfiles.MinLimit)
	}
}

// minKeepAwakeThreads is the lowest GOMAXPROCS at which sysmon.KeepAwake is started. KeepAwake needs a spare
// thread.
const minKeepAwakeThreads = 5

// startSysmonKeepAwake keeps the Go runtime's monitor thread from going to sleep. This saves CPU, because the thread
// polls rapidly after each wake-up, and every sync of the raft log would wake it. See package sysmon.
func (s *memberServer) startSysmonKeepAwake() {
	if runtime.GOMAXPROCS(0) >= minKeepAwakeThreads {
		s.background.Go(func() { sysmon.KeepAwake(s.lifetime, s.env.Clock, s.member.Revision) })
	}
}

// chooseGOMAXPROCS returns the value for GOMAXPROCS, and the reason for it. Go's default does not reveal each quota,
// because it is rounded up, and is at least 2.
func chooseGOMAXPROCS(processors, goDefault int, quota float64, isSet bool) (n int, reason string) {
	switch {
	case isSet:
		return goDefault, "GOMAXPROCS is set"
	case goDefault < processors, quota < float64(processors):
		// Keep Go's default. More threads would exhaust the CPU quota early. The kernel would then pause the whole
		// process, which would delay raft heartbeats.
		return goDefault, "the control group has a CPU quota"
	case goDefault < procsTuningThreshold:
		// Use more threads than processors, so that short requests do not wait behind long work such as a large list.
		// If all threads are busy, a goroutine can wait 10 ms for Go's scheduler. With a spare thread, it waits only
		// for the kernel's scheduler, which is much quicker.
		n = 2 * goDefault
		if n+1 >= minKeepAwakeThreads {
			n++ // Add one for sysmon.KeepAwake, which occupies a thread while it runs.
		}
		return n, "extra threads reduce latency when there are few processors"
	}
	return goDefault, "one thread per processor"
}

// These constants divide up the memory limit.
const (
	// Without a limit, the defaults are those for 1/machineShare of the machine, which the member may share with
	// kube-apiserver, but at least those for minMachineBytes.
	machineShare    = 4
	minMachineBytes = 2 << 30
	// By default, each cache gets 1/cacheShare of the memory limit.
	cacheShare = 8
	// Requests may claim 1/requestShare of the memory limit together, and at least minRequestBytes.
	requestShare    = 4
	minRequestBytes = 32 << 20
	// By default, a memtable gets 1/memTableShare of the memory limit.
	memTableShare  = 128
	minCacheMiB    = 8
	maxCacheMiB    = 4096
	minMemTableMiB = 4
	maxMemTableMiB = 32
	// numMemTables is the number of Pebble memtables to reserve memory for. In a burst, further memtables take their memory
	// from the block cache. They take up to minBurstBytes even if the cache is smaller.
	numMemTables  = 2
	minBurstBytes = 32 << 20
	// 1/spareShare of the memory limit is reserved for stacks, code and kernel memory.
	spareShare = 10
	// Go's limit is soft: a burst of requests takes the heap beyond it. 1/overshootShare of the memory limit is reserved
	// for that, but at most maxOvershootBytes.
	overshootShare    = 8
	maxOvershootBytes = 96 << 20
	// The heap always gets at least 1/minHeapShare of the memory limit, or the collector would run all the time.
	minHeapShare = 4
)

// applyMemoryLimit fits the caches and the heap into the cgroup's memory limit. Flags and GOMEMLIMIT take precedence.
// It returns the limit, or else the machine's memory.
func applyMemoryLimit(c *options.CompletedConfig, logger *slog.Logger) int64 {
	limit, err := memlimit.FromCgroup()
	limit, err = withMemoryHigh(os.DirFS("/"), limit, err)
	switch {
	case errors.Is(err, memlimit.ErrNoLimit), errors.Is(err, memlimit.ErrNoCgroup), errors.Is(err, memlimit.ErrCgroupsNotSupported):
		total, _ := memlimit.FromSystem() // After an error, minMachineBytes applies.
		fitMemory(c, max(total/machineShare, minMachineBytes))
		return int64(cmp.Or(total, minMachineBytes))
	case err != nil:
		logger.Warn("cannot read the cgroup memory limit; assuming that there is no limit", "error", err)
		total, _ := memlimit.FromSystem()
		return int64(cmp.Or(total, minMachineBytes))
	}
	heap := fitMemory(c, limit)
	reason := "the heap gets the remainder of the cgroup memory limit"
	if os.Getenv("GOMEMLIMIT") != "" {
		heap = debug.SetMemoryLimit(-1)
		reason = "GOMEMLIMIT is set"
	} else {
		debug.SetMemoryLimit(heap)
	}
	logger.Info("memory", "limit_mib", limit>>20, "heap_mib", heap>>20, "reason", reason,
		"block_cache_mib", c.CacheBytes>>20, "memtable_mib", c.MemTableBytes>>20, "watch_cache_mib", c.WatchCacheBytes>>20)
	return int64(min(limit, math.MaxInt64))
}

// requestMemory returns the memory that all requests may claim under the given limit.
func requestMemory(limit int64) int64 { return max(limit/requestShare, minRequestBytes) }

// fitWatches fits the bounds of watches to the memory limit.
func fitWatches(cfg *watchcache.Config, limit int64) {
	cfg.WindowBytes = min(limit/16, 64<<20)
	cfg.MaxRevisionBytes = int(min(max(limit/256, 4<<20), 16<<20))
	// The Watch service admits watches by client. One client could fill a bound of the hub, so these are out of its reach.
	cfg.MaxWatchKeyBytes = limit
	cfg.MaxWatchers = limit / 384
}

// fitMemory derives the defaults of the memory flags from the given memory limit, in bytes. It returns the number of
// bytes left for Go's heap.
func fitMemory(c *options.CompletedConfig, limit uint64) (heap int64) {
	limitMiB := int64(min(limit, math.MaxInt64) >> 20)
	fit := func(flag string, bytes, share, floor, ceiling int64) int64 {
		mib := min(max(limitMiB/share, floor), ceiling)
		for _, section := range c.Flags.FlagSets {
			f := section.Lookup(flag)
			if f == nil || f.Changed {
				continue
			}
			// Update the flag so that /flagz shows the new value. Set cannot fail for an integer.
			_ = f.Value.Set(strconv.FormatInt(mib, 10))
			return mib << 20
		}
		return bytes
	}
	c.CacheBytes = fit("block-cache-mib", c.CacheBytes, cacheShare, minCacheMiB, maxCacheMiB)
	c.MemTableBytes = uint64(fit("memtable-mib", int64(c.MemTableBytes), memTableShare, minMemTableMiB, maxMemTableMiB))
	c.WatchCacheBytes = fit("watch-cache-max-mib", c.WatchCacheBytes, cacheShare, minCacheMiB, maxCacheMiB)
	heap = limitMiB << 20
	floor := heap / minHeapShare
	heap -= heap/spareShare + min(heap/overshootShare, maxOvershootBytes)
	if engine.OutsideHeap {
		heap -= max(c.CacheBytes, minBurstBytes) + numMemTables*int64(c.MemTableBytes)
	}
	return max(heap, floor)
}
