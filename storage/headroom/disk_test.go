package headroom

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The tests run in simulated time, so the latencies that they assert are exact.

var simulated clock.Real

func noWait() time.Duration { return 0 }

func sleep(d time.Duration) { <-simulated.After(d) }

// device models a disk as Linux throttles it: each period of 100 ms has a budget, and writes queue beyond it. One
// budget can be saved up.
type device struct {
	// turn is held by the write at the head of the queue.
	turn   chan struct{}
	limits atomic.Pointer[work]
	// hiccup, if set, returns a delay that has nothing to do with the load.
	hiccup atomic.Pointer[func() time.Duration]

	periodEnd time.Time
	left      work
}

func (dev *device) write(w work) {
	const period = 100 * time.Millisecond
	refill := func(left, budget float64) float64 { return min(left, budget) + budget }
	dev.turn <- struct{}{}
	defer func() { <-dev.turn }()
	for {
		if now := simulated.Now(); !now.Before(dev.periodEnd) {
			limits := dev.limits.Load()
			dev.left.bytes = refill(dev.left.bytes, limits.bytes*period.Seconds())
			dev.left.operations = refill(dev.left.operations, limits.operations*period.Seconds())
			dev.periodEnd = now.Truncate(period).Add(period)
		}
		if dev.left.bytes > 0 && dev.left.operations > 0 {
			break
		}
		sleep(-simulated.Since(dev.periodEnd))
	}
	dev.left.add(work{-w.bytes, -w.operations})
	sleep(300 * time.Microsecond)
	if hiccup := dev.hiccup.Load(); hiccup != nil {
		sleep((*hiccup)())
	}
}

// rig is a member in small: a log writer, a storm that obeys the allowance, and a flush that writes the storm again.
type rig struct {
	disk   *Disk
	device device
	// stormBytes is the size of the storm's entries without an allowance. 0 means no storm.
	stormBytes atomic.Int64
	// storedBytes counts what the storm has logged, and flushedBytes what the flush has written of that.
	storedBytes, flushedBytes atomic.Int64
	entries                   chan entry
}

type entry struct {
	bytes int
	done  chan struct{}
}

const plenty = 1e12

func simulate(t *testing.T, given Limits, actual work, test func(r *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{entries: make(chan entry, 100), device: device{turn: make(chan struct{}, 1)}}
		r.disk = New(Config{Name: "data", Limits: given, Clock: simulated, Logger: slog.New(slog.DiscardHandler), ProcessorWait: noWait})
		r.device.limits.Store(&actual)
		r.stormBytes.Store(400_000)
		ctx, stop := context.WithCancel(t.Context())
		var writers, log sync.WaitGroup
		log.Go(r.writeLog)
		r.append(100)
		writers.Go(func() { r.storm(ctx) })
		writers.Go(func() { r.flush(ctx) })
		defer func() {
			stop()
			writers.Wait()
			close(r.entries)
			log.Wait()
		}()
		test(r)
	})
}

func (r *rig) append(bytes int) {
	e := entry{bytes, make(chan struct{})}
	r.entries <- e
	<-e.done
}

func (r *rig) writeLog() {
	for first := range r.entries {
		sleep(r.disk.SyncDelay())
		batch := []entry{first}
		bytes := first.bytes
		for len(r.entries) > 0 {
			batch = append(batch, <-r.entries)
			bytes += batch[len(batch)-1].bytes
		}
		began := simulated.Now()
		r.disk.BeginSync(bytes, began)
		r.device.write(logWork(bytes))
		r.disk.EndSync(bytes, began, simulated.Now())
		for _, e := range batch {
			close(e.done)
		}
	}
}

func (r *rig) allowance() float64 {
	allowance, _ := r.disk.LogAllowance(simulated.Now())
	return allowance
}

const maxDebtBytes = 8 << 20

func (r *rig) debtBytes() int64 { return r.storedBytes.Load() - r.flushedBytes.Load() }

func (r *rig) storm(ctx context.Context) {
	var bucket Bucket
	for ctx.Err() == nil {
		bytes := r.stormBytes.Load()
		allowance := r.allowance()
		bucket.Refill(simulated.Now(), allowance)
		if bytes == 0 || r.debtBytes() >= maxDebtBytes || bucket.Wait() > 0 {
			sleep(time.Millisecond)
			continue
		}
		if allowance > 0 {
			bytes = min(bytes, int64(EntryBytes(allowance, 0)))
		}
		bucket.Spend(float64(bytes + PageBytes))
		r.append(int(bytes))
		r.storedBytes.Add(bytes)
	}
}

func (r *rig) flush(ctx context.Context) {
	for ctx.Err() == nil {
		bytes := r.disk.StepBytes()
		if bytes == 0 {
			bytes = OperationBytes
		}
		if r.debtBytes() < bytes {
			sleep(time.Millisecond)
			continue
		}
		_ = r.disk.WritePortion(bytes, r.debtBytes() >= maxDebtBytes, func() error {
			r.device.write(work{float64(bytes), 1})
			return nil
		})
		r.flushedBytes.Add(bytes)
	}
}

// outcome describes a period. bytesPerSecond counts the log and the flush.
type outcome struct {
	median, p95    time.Duration
	bytesPerSecond float64
}

// measure makes about 25 small writes a second.
func (r *rig) measure(d time.Duration) outcome {
	began := simulated.Now()
	before := r.storedBytes.Load() + r.flushedBytes.Load()
	var waits []time.Duration
	for simulated.Since(began) < d {
		sleep(37 * time.Millisecond)
		at := simulated.Now()
		r.append(500)
		waits = append(waits, simulated.Since(at))
	}
	slices.Sort(waits)
	bytes := r.storedBytes.Load() + r.flushedBytes.Load() - before
	return outcome{waits[len(waits)/2], waits[len(waits)*95/100], float64(bytes) / simulated.Since(began).Seconds()}
}

func (r *rig) limits() work {
	r.disk.mu.Lock()
	defer r.disk.mu.Unlock()
	return work{r.disk.bytes.perSecond, r.disk.operations.perSecond}
}

func requireHeadroom(t *testing.T, o outcome, bytesPerSecond float64) {
	t.Helper()
	require.Less(t, o.median, 15*time.Millisecond, "%+v", o)
	require.Less(t, o.p95, 25*time.Millisecond, "%+v", o)
	require.Greater(t, o.bytesPerSecond, 0.75*bytesPerSecond, "%+v", o)
}

func TestFindsLimitOfBytes(t *testing.T) {
	for _, speed := range []float64{2e6, 10e6, 125e6} {
		simulate(t, Limits{}, work{speed, plenty}, func(r *rig) {
			r.measure(6 * time.Second)
			requireHeadroom(t, r.measure(time.Minute), speed)
			require.InEpsilon(t, speed, r.limits().bytes, 0.12)
			require.Zero(t, r.limits().operations, "the disk has no such limit")
		})
	}
}

func TestFindsLimitOfOperations(t *testing.T) {
	simulate(t, Limits{}, work{plenty, 400}, func(r *rig) {
		r.stormBytes.Store(20_000)
		r.measure(6 * time.Second)
		o := r.measure(time.Minute)
		require.Less(t, o.p95, 15*time.Millisecond)
		require.InEpsilon(t, 400, r.limits().operations, 0.12)
		require.Greater(t, o.bytesPerSecond, 0.75*2*20_000*400/2)
	})
}

func TestNoneFillsTheDisk(t *testing.T) {
	simulate(t, Limits{IsNone: true}, work{10e6, plenty}, func(r *rig) {
		o := r.measure(20 * time.Second)
		require.Greater(t, o.median, 30*time.Millisecond)
		require.InEpsilon(t, 10e6, o.bytesPerSecond, 0.04)
		require.Zero(t, r.limits())
	})
}

func TestGivenLimitHoldsAtOnceAndStays(t *testing.T) {
	simulate(t, Limits{BytesPerSecond: 10e6}, work{10e6, plenty}, func(r *rig) {
		requireHeadroom(t, r.measure(3*time.Second), 10e6)
		r.device.limits.Store(&work{plenty, plenty})
		require.Less(t, r.measure(time.Minute).bytesPerSecond, 10e6)
		require.NoError(t, testutil.CollectAndCompare(Collector{r.disk}, strings.NewReader(`
# HELP pebbledash_headroom_limit_bytes Bytes that a disk can write in a second, or 0 if unknown. The source is "flag" or "measured".
# TYPE pebbledash_headroom_limit_bytes gauge
pebbledash_headroom_limit_bytes{disk="data",source="flag"} 1e+07
`), "pebbledash_headroom_limit_bytes"))
	})
}

func TestFollowsTheLimit(t *testing.T) {
	simulate(t, Limits{}, work{10e6, plenty}, func(r *rig) {
		r.measure(10 * time.Second)
		for _, speed := range []float64{5e6, 10e6, 13e6, 100e6, 3e6} {
			r.device.limits.Store(&work{speed, plenty})
			r.measure(20 * time.Second)
			requireHeadroom(t, r.measure(30*time.Second), speed)
		}
	})
}

// A disk that was slow a few seconds ago holds no request back.
func TestOldLimitReleasesTheLog(t *testing.T) {
	simulate(t, Limits{}, work{10e6, plenty}, func(r *rig) {
		r.measure(10 * time.Second)
		require.Positive(t, r.allowance())
		r.stormBytes.Store(0)
		r.measure(4 * time.Second)
		require.Zero(t, r.allowance())
		require.Positive(t, r.disk.StepBytes(), "tables still know the limit")

		r.stormBytes.Store(400_000)
		r.measure(time.Second)
		require.Positive(t, r.allowance(), "a queue brings the limit back")
	})
}

// Nor does it hold back a steady load that is too small to refute the limit.
func TestProbeWithoutQueueReleasesTheLog(t *testing.T) {
	var l limit
	now := time.Unix(1000, 0)
	l.set(10e6, now, drainTime)
	for i := range 1500 {
		now = now.Add(10 * time.Millisecond)
		l.spend(80_000, now)
		if i == 500 {
			require.False(t, l.isReleased)
		}
	}
	require.True(t, l.isReleased)
	require.True(t, l.isFound())
}

// Slow writes that no load has caused must not lower the limit step by step.
func TestOtherSlownessCostsLittle(t *testing.T) {
	for seed := range uint64(5) {
		rate := func(given Limits) (during, after float64) {
			simulate(t, given, work{100e6, plenty}, func(r *rig) {
				random := rand.New(rand.NewPCG(seed, 0))
				r.device.hiccup.Store(new(func() time.Duration {
					if random.IntN(3) > 0 {
						return 0
					}
					return time.Duration(15+random.IntN(60)) * time.Millisecond
				}))
				during = r.measure(2 * time.Minute).bytesPerSecond
				r.device.hiccup.Store(nil)
				r.measure(15 * time.Second)
				after = r.measure(10 * time.Second).bytesPerSecond
			})
			return during, after
		}
		free, _ := rate(Limits{IsNone: true})
		during, after := rate(Limits{})
		require.Greater(t, during, 0.8*free, "seed %d", seed)
		require.Greater(t, after, 75e6, "seed %d", seed)
	}
}

func TestSlowDiskWithoutLoadHasNoLimit(t *testing.T) {
	simulate(t, Limits{}, work{plenty, plenty}, func(r *rig) {
		r.stormBytes.Store(0)
		r.device.hiccup.Store(new(func() time.Duration { return 80 * time.Millisecond }))
		require.Greater(t, r.measure(20*time.Second).median, 80*time.Millisecond)
		require.Zero(t, r.limits())
	})
}

// newManualDisk returns a Disk without limits, its clock, and a function that reports one sync of the given duration.
func newManualDisk() (*Disk, *clock.Manual, func(bytes int, took time.Duration)) {
	clk := clock.NewManual(time.Unix(1000, 0))
	d := New(Config{Clock: clk, Logger: slog.New(slog.DiscardHandler), ProcessorWait: noWait})
	return d, clk, func(bytes int, took time.Duration) {
		began := clk.Now()
		d.BeginSync(bytes, began)
		clk.Advance(took)
		d.EndSync(bytes, began, clk.Now())
	}
}

// Writers that pause look like a throttled disk. Only they know better.
func TestRateOfPausingWritersIsNoLimit(t *testing.T) {
	for _, isNoted := range []bool{false, true} {
		d, clk, write := newManualDisk()
		hasFound := false
		for range 10 {
			write(500, time.Millisecond)
			clk.Advance(100 * time.Millisecond)
			if isNoted {
				d.NotePause()
			}
			write(800_000, 100*time.Millisecond)
			hasFound = hasFound || d.HasLimit()
		}
		require.Equal(t, !isNoted, hasFound)
	}
}

// A large write is slow even on an idle disk. If an allowance holds such writes back, their rate is not the disk's.
func TestRateOfHeldWritersIsNoLimit(t *testing.T) {
	const bytes = 100_000 - PageBytes
	// limitsAfter fills a disk of 4 MB/s. It returns the limits that are taken while the writes then come at 2.5 MB/s.
	limitsAfter := func(isNeeded bool, calm, took, pause time.Duration) (limits []float64) {
		d, clk, write := newManualDisk()
		write(500, time.Millisecond)
		for range 37 {
			write(bytes, 25*time.Millisecond)
		}
		require.InEpsilon(t, 4e6, d.bytes.perSecond, 0.01)
		d.SetNeeded(isNeeded)
		clk.Advance(calm)
		for range 250 {
			clk.Advance(pause)
			write(bytes, took)
			if d.foundAt.Equal(clk.Now()) {
				limits = append(limits, d.bytes.perSecond)
			}
		}
		return limits
	}
	const took = 25 * time.Millisecond
	const pause = 15 * time.Millisecond
	require.Empty(t, limitsAfter(true, 0, took, pause))
	require.NotEmpty(t, limitsAfter(true, foundMemory, took, pause), "an old limit must not prevent a new one")
	require.NotEmpty(t, limitsAfter(false, 0, took, pause), "no allowance applies")

	limits := limitsAfter(true, 0, took+pause, 0)
	require.NotEmpty(t, limits, "the disk itself has become slower")
	require.InEpsilon(t, 2.5e6, limits[0], 0.01)
}

func TestStandstillIsNoLimit(t *testing.T) {
	f := finder{processorWait: noWait}
	now := time.Unix(100, 0)
	var results []work
	for i := range 15 {
		took := 100 * time.Millisecond
		if i == 4 {
			took = 10 * time.Second
		}
		if _, r := f.noteWrite(work{1e6, 2}, now, now.Add(took)); r.isFull {
			results = append(results, r.rate)
		}
		now = now.Add(took)
	}
	require.Len(t, results, 1)
	require.InEpsilon(t, 10e6, results[0].bytes, 0.001)
}

func TestLackOfProcessorsIsNoLimit(t *testing.T) {
	for waitPerWrite, wantsFull := range map[time.Duration]bool{50 * time.Millisecond: true, 150 * time.Millisecond: false} {
		var waited time.Duration
		f := finder{processorWait: func() time.Duration { return waited }}
		now := time.Unix(100, 0)
		wasFull := false
		for range 30 {
			waited += waitPerWrite
			_, r := f.noteWrite(work{1e6, 2}, now, now.Add(100*time.Millisecond))
			wasFull = wasFull || r.isFull
			now = now.Add(100 * time.Millisecond)
		}
		require.Equal(t, wantsFull, wasFull, waitPerWrite)
	}
}

func TestThinDiskSharesItsSyncs(t *testing.T) {
	for speed, want := range map[int64]time.Duration{1 << 20: time.Second / 64, 100 << 20: 0} {
		clk := clock.NewManual(time.Unix(1000, 0))
		d := New(Config{Limits: Limits{BytesPerSecond: speed}, Clock: clk})
		d.BeginSync(500, clk.Now())
		require.Equal(t, want, d.SyncDelay())
		clk.Advance(want)
		require.Zero(t, d.SyncDelay())
	}
}

func TestUnneededDiskOnlyMeasures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New(Config{Limits: Limits{BytesPerSecond: 1e6, OperationsPerSecond: 10}, Clock: simulated})
		write := func() time.Duration {
			began := simulated.Now()
			for range 10 {
				require.NoError(t, d.WritePortion(100_000, true, func() error { return nil }))
			}
			return simulated.Since(began)
		}
		require.Greater(t, write(), 900*time.Millisecond)
		require.Positive(t, d.SyncDelay())
		d.SetNeeded(false)
		require.Zero(t, write())
		require.Zero(t, d.SyncDelay())
	})
}
