package engine

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/headroom"
)

const (
	// portionBytes is the usual size of a portion. Cloud disks count a write of up to this size as one operation.
	portionBytes = 256 << 10
	// A portion may be a multiple of that, if the disk takes it in portionTime at its recent speed. Otherwise the delay
	// of each portion would bound the speed of a disk that is distant, or whose syncs are slow.
	portionTime     = 20 * time.Millisecond
	maxPortionBytes = 4 * portionBytes
	// speedMemory is the time over which that speed is averaged. A throttled disk writes in bursts, every 100 ms.
	speedMemory = 200 * time.Millisecond
	// smallPortionBytes is the size of a portion while the debt is below 1/calmDivisor of its limit. Small portions take
	// more operations, but a sync waits less behind them: on a disk of 1 MB/s, a full one delays a write by almost a second.
	smallPortionBytes = writeBufferBytes
	calmDivisor       = 4
	// A disk is busy if a portion takes minBusyWait.
	minBusyWait = 5 * time.Millisecond
	// maxRest bounds the pause after a portion.
	maxRest = 50 * time.Millisecond
)

// writeback hands new tables and blob files to the disk in portions, one at a time. A sync of the raft log waits for
// everything that the disk has been given, which would otherwise be a whole flush.
//
// A flush, an LSM compaction and the history each have one portion on its way, so they share a busy disk equally. If the
// disk's limit is known, each portion waits for its allowance.
type writeback struct {
	// disk may be nil.
	disk *headroom.Disk
	// debt is the database's meter. If it is nil, no portion is small, and all are urgent.
	debt *debtMeter
	// numPortions counts the portions since the last call of takeBusy.
	numPortions atomic.Int64
	// numSlow counts those of them that found the disk busy.
	numSlow atomic.Int64

	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// bytesPerSecond is the average speed of the portions, as of measuredAt.
	bytesPerSecond float64
	measuredAt     time.Time
}

func (w *writeback) speedLocked(now time.Time) float64 {
	return w.bytesPerSecond * math.Exp(-max(now.Sub(w.measuredAt), 0).Seconds()/speedMemory.Seconds())
}

// handOver counts a portion that the disk has been given.
func (w *writeback) handOver(bytes int64, now time.Time) {
	w.numPortions.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytesPerSecond = w.speedLocked(now) + float64(bytes)/speedMemory.Seconds()
	w.measuredAt = now
}

// portion returns the size of the next portion.
func (w *writeback) portion(now time.Time) int64 {
	if bytes := w.disk.StepBytes(); bytes > 0 {
		return min(bytes, maxPortionBytes)
	}
	if w.debt != nil {
		if d := w.debt.debt(w.debt.clock.Now()); d.Bytes < d.MaxBytes/calmDivisor {
			return smallPortionBytes
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	bytes := int64(w.speedLocked(now) * portionTime.Seconds())
	return min(max(bytes-bytes%portionBytes, portionBytes), maxPortionBytes)
}

// isUrgent is false while the database can take more writes without this one.
func (w *writeback) isUrgent() bool {
	if w.debt == nil {
		return true
	}
	d := w.debt.debt(w.debt.clock.Now())
	return d.Bytes >= d.MaxBytes
}

// isBusy reports whether more than a quarter of the portions since the last call of takeBusy found the disk busy.
func (w *writeback) isBusy() bool { return 4*w.numSlow.Load() > w.numPortions.Load() }

// takeBusy is like isBusy, but also resets the counts.
func (w *writeback) takeBusy() bool { return 4*w.numSlow.Swap(0) > w.numPortions.Swap(0) }

// portionedFile is a file that is written sequentially, at the pace of a [writeback].
type portionedFile struct {
	vfs.File
	pace *writeback
	// written counts the bytes of the file. The disk has been given the first handedOver of them.
	written, handedOver int64
	// syncsFully is set if each portion would cost a whole sync, as on file systems other than ext4. Portions are then
	// as large as they can be, unless the disk's limit is known.
	syncsFully bool
}

// inPortions wraps f in a portionedFile, if it is on a disk.
func inPortions(f vfs.File, pace *writeback) vfs.File {
	if f.Fd() == vfs.InvalidFd {
		return f
	}
	return &portionedFile{File: f, pace: pace}
}

// Write implements File.
func (f *portionedFile) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		portion := f.pace.portion(clock.Real{}.Now())
		if f.syncsFully && f.pace.disk.StepBytes() == 0 {
			portion = maxPortionBytes
		}
		// A value may be larger than many portions.
		part := p[n:]
		part = part[:min(int64(len(part)), max(f.handedOver+portion-f.written, 1))]
		var m int
		m, err = f.File.Write(part)
		n += m
		f.written += int64(m)
		if err == nil && f.written-f.handedOver >= portion {
			err = f.handOver(f.startPortion)
		}
	}
	return n, err
}

// startPortion waits for the previous portion, but not for this one.
func (f *portionedFile) startPortion() (err error) {
	f.syncsFully, err = f.File.SyncTo(f.written)
	return err
}

// SyncTo implements File. It does nothing, because a portion covers all that Pebble asks for.
func (f *portionedFile) SyncTo(int64) (fullSync bool, err error) { return false, nil }

// Sync implements File.
func (f *portionedFile) Sync() error { return f.handOver(f.File.Sync) }

// SyncData implements File.
func (f *portionedFile) SyncData() error { return f.handOver(f.File.SyncData) }

// handOver calls sync for the bytes that the disk has not been given yet, when the disk has room for them.
func (f *portionedFile) handOver(sync func() error) error {
	bytes := f.written - f.handedOver
	f.handedOver = f.written
	began := clock.Real{}.Now()
	err := f.pace.disk.WritePortion(bytes, f.pace.isUrgent(), sync)
	f.pace.handOver(bytes, began)
	if waited := (clock.Real{}).Since(began); waited >= minBusyWait {
		f.pace.numSlow.Add(1)
		if err == nil && !f.syncsFully && !f.pace.disk.HasLimit() {
			// Until the disk's limit is known, leave it to the raft log for a third of the time.
			<-clock.Real{}.After(min(waited/2, maxRest))
		}
	}
	return err
}
