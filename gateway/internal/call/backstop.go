package call

import (
	"context"
	"log/slog"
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

// Backstop keeps the process within its memory limit if the claims of requests have missed something. It measures the memory
// that is really used. Near the limit, large work waits or is refused (memory.Pressure), and caches shrink. Nearer still,
// the calls that hold the most end.
type Backstop struct {
	Budget *memory.Budget
	// LimitBytes is the memory of the whole process.
	LimitBytes int64
	Measure    func() (memory.Usage, error)
	// ShrinkCaches may be nil.
	ShrinkCaches func()
	// Shed ends calls that hold about the given bytes.
	Shed func(bytes int)
	Log  *slog.Logger

	// due asks for memory to be returned.
	due chan struct{}
}

// Run measures until ctx ends.
func (b *Backstop) Run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var returning sync.WaitGroup
	defer returning.Wait()
	defer cancel()
	b.due = make(chan struct{}, 1)
	returning.Go(func() { b.returnMemory(ctx) })
	limit := b.LimitBytes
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
		usage, err := b.Measure()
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
			"used_mib", usage.ResidentBytes>>20, "limit_mib", limit>>20, "requests_mib", b.Budget.UsedBytes()>>20,
			"remedy", "find the client that causes the load, or raise the memory limit")
	}
}

// apply acts on a pressure, and returns it.
func (b *Backstop) apply(p memory.Pressure) memory.Pressure {
	b.Budget.SetPressure(p)
	if p == memory.PressureCritical {
		b.Shed(int(b.LimitBytes / shedShare))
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
func (b *Backstop) returnMemory(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.due:
		}
		began := clock.Real{}.Now()
		if b.ShrinkCaches != nil {
			b.ShrinkCaches()
		}
		debug.FreeOSMemory()
		pause := max(returnPauseFactor*clock.Real{}.Since(began), minReturnPause)
		if clock.Sleep(ctx, clock.Real{}, pause) != nil {
			return
		}
	}
}
