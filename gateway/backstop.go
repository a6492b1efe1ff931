package gateway

import (
	"context"
	"runtime/debug"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// After memory has been returned to the system, the next time is at least minReturnPause later, and returnPauseFactor
	// times as late as it took.
	minReturnPause    = 500 * time.Millisecond
	returnPauseFactor = 4
	// shortageLogInterval is the least time between two warnings.
	shortageLogInterval = 10 * time.Second
	// At a critical pressure, each measurement ends calls that hold 1/shedShare of the memory limit.
	shedShare = 32
)

// backstop keeps the process within its memory limit if the claims of requests have missed something. It measures the memory
// that is really used. Near the limit, large work waits or is refused (memory.Pressure), and caches shrink. Nearer still,
// the calls that hold the most end.
type backstop struct {
	*serviceBase
	measure func() (memory.Usage, error)
	// shed ends calls that hold about the given bytes.
	shed func(bytes int)
	// due asks for memory to be returned.
	due chan struct{}
}

// run measures until ctx ends.
func (b *backstop) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var returning sync.WaitGroup
	defer returning.Wait()
	defer cancel()
	b.due = make(chan struct{}, 1)
	returning.Go(func() { b.returnMemory(ctx) })
	limit := b.cfg.MemoryLimitBytes
	// The memory fills in real time.
	timer := clock.Real{}.NewTimer(0)
	defer timer.Stop()
	var warnedAt time.Time
	for {
		var now time.Time
		select {
		case <-ctx.Done():
			return
		case now = <-timer.C():
		}
		usage, err := b.measure()
		timer.Reset(usage.Interval(limit))
		// A failure keeps the last pressure. It may be caused by a lack of descriptors.
		if err == nil && b.apply(usage.Pressure(limit)) < memory.PressureHigh {
			continue
		}
		if now.Sub(warnedAt) < shortageLogInterval {
			continue
		}
		warnedAt = now
		if err != nil {
			b.Log.Warn("cannot measure the memory in use", "error", err)
			continue
		}
		b.Log.Warn("the memory is nearly full, so large requests wait or are refused",
			"used_mib", usage.ResidentBytes>>20, "limit_mib", limit>>20, "requests_mib", b.memory.UsedBytes()>>20,
			"remedy", "find the client that causes the load, or raise the memory limit")
	}
}

// apply acts on a pressure, and returns it.
func (b *backstop) apply(p memory.Pressure) memory.Pressure {
	b.memory.SetPressure(p)
	if p == memory.PressureCritical {
		b.shed(int(b.cfg.MemoryLimitBytes / shedShare))
	}
	if p >= memory.PressureHigh {
		select {
		case b.due <- struct{}{}:
		default:
		}
	}
	return p
}

// returnMemory gives free memory back to the system whenever that is due. Its garbage collection also ends a pressure that
// an idle process would keep.
func (b *backstop) returnMemory(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.due:
		}
		began := clock.Real{}.Now()
		if b.cfg.ShrinkCaches != nil {
			b.cfg.ShrinkCaches()
		}
		debug.FreeOSMemory()
		select {
		case <-ctx.Done():
			return
		case <-clock.Real{}.After(max(returnPauseFactor*clock.Real{}.Since(began), minReturnPause)):
		}
	}
}
