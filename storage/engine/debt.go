package engine

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// flushCategory is the category that Pebble passes to Create for the files of a flush.
	flushCategory vfs.DiskWriteCategory = "pebble-memtable-flush"
	// rowOverheadBytes is the memory that a row takes in a memtable beyond its size in a batch.
	rowOverheadBytes = 40
	// The debt should stay below 1/debtShare of the memtables at which Pebble stalls. A flush may be as large as the debt,
	// and frees its memtables only at its end. So the memtables take up to twice the debt.
	debtShare = 4
	// While level 0 has more than l0Threshold sublevels, each committed byte owes a byte of LSM compaction for every
	// sublevelsPerByte of the excess.
	sublevelsPerByte = 4
	// writingPause is the longest pause between two writes of tables that does not end a period of writing.
	writingPause = time.Second
)

// Debt describes what a database must still write for the commits so far. A commit costs the disk nothing at first, so
// commits can outrun the disk until Pebble stalls all of them. The caller should hold back its heavy writers instead.
type Debt struct {
	// Bytes falls in small steps while flushes and LSM compactions write.
	Bytes int64
	// MaxBytes is the debt from which heavy writers should wait. Pebble does not stall below one and a half times as much.
	// Only a running flush or LSM compaction can keep the debt above MaxBytes.
	MaxBytes int64
	// IsWriting is set while a flush or an LSM compaction uses the disk.
	IsWriting bool
	// Stalled is the time for which the running flush has written nothing.
	Stalled time.Duration
}

// DebtCeiling returns the largest debt that counts, given Debt.MaxBytes.
func DebtCeiling(maxBytes int64) int64 { return maxBytes * 5 / 4 }

// debtMeter computes the [Debt]. Pebble's own metrics change only at the end of a flush, and block while the disk hangs.
type debtMeter struct {
	clock                   clock.Clock
	memTableBytes, maxBytes int64

	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// waitingBytes estimates the part of the memtables that the running flush does not cover.
	waitingBytes int64
	// flushBytes is the input of the running flush, or 0.
	flushBytes int64
	// writtenBytes is its output so far.
	writtenBytes int64
	// inputPerOutput is the ratio of the two in the last flush.
	inputPerOutput float64
	// flushedAt is when the running flush began or last wrote.
	flushedAt time.Time
	// wroteAt is when any table was last written.
	wroteAt time.Time
	// numExcessSublevels is the last measured excess of level 0, and isOutdated is set if that may have changed.
	numExcessSublevels int64
	isOutdated         bool
	// owedBytes is the amount that LSM compactions must write to keep up.
	owedBytes int64
}

// newDebtMeter returns a meter that listens to the database with the given options.
func newDebtMeter(opts *pebble.Options, c clock.Clock) *debtMeter {
	m := &debtMeter{clock: c, memTableBytes: int64(opts.MemTableSize), inputPerOutput: 1, isOutdated: true}
	m.maxBytes = int64(opts.MemTableStopWritesThreshold) * m.memTableBytes / debtShare
	events := opts.EventListener
	onBegin := events.FlushBegin
	onEnd := events.FlushEnd
	onCompacted := events.CompactionEnd
	events.FlushBegin = func(info pebble.FlushInfo) {
		m.beginFlush(int64(info.InputBytes))
		onBegin(info)
	}
	events.FlushEnd = func(info pebble.FlushInfo) {
		m.endFlush(info.Err == nil)
		onEnd(info)
	}
	events.CompactionEnd = func(info pebble.CompactionInfo) {
		m.swapOutdated(true)
		onCompacted(info)
	}
	return m
}

func (m *debtMeter) commit(b *Batch) {
	if m == nil {
		return
	}
	bytes := int64(b.Len()) + int64(b.Count())*rowOverheadBytes
	m.mu.Lock()
	defer m.mu.Unlock()
	m.waitingBytes += bytes
	// A larger debt would only prolong the pause of heavy writers.
	m.owedBytes = min(m.owedBytes+bytes*m.numExcessSublevels/sublevelsPerByte, DebtCeiling(m.maxBytes))
}

func (m *debtMeter) beginFlush(inputBytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// A flush takes all memtables but the current one. So errors of the estimate do not add up.
	m.waitingBytes = min(max(m.waitingBytes-inputBytes, 0), m.memTableBytes)
	m.flushBytes = inputBytes
	m.writtenBytes = 0
	m.flushedAt = m.clock.Now()
}

func (m *debtMeter) endFlush(ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !ok {
		m.waitingBytes += m.flushBytes
	} else if m.writtenBytes > 0 {
		m.inputPerOutput = max(float64(m.flushBytes)/float64(m.writtenBytes), 1)
	}
	m.flushBytes = 0
	m.isOutdated = true
}

func (m *debtMeter) wrote(bytes int, isFlush bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wroteAt = m.clock.Now()
	if isFlush {
		m.writtenBytes += int64(bytes)
		m.flushedAt = m.wroteAt
	} else {
		m.owedBytes = max(m.owedBytes-int64(bytes), 0)
	}
}

func (m *debtMeter) swapOutdated(isOutdated bool) (wasOutdated bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	wasOutdated, m.isOutdated = m.isOutdated, isOutdated
	return wasOutdated
}

func (m *debtMeter) setSublevels(n int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.numExcessSublevels = max(n-l0Threshold, 0)
	if m.numExcessSublevels == 0 {
		m.owedBytes = 0
	}
}

func (m *debtMeter) debt(now time.Time) Debt {
	m.mu.Lock()
	defer m.mu.Unlock()
	d := Debt{MaxBytes: m.maxBytes, IsWriting: m.flushBytes > 0 || now.Sub(m.wroteAt) < writingPause}
	unflushedBytes := min(m.waitingBytes, m.memTableBytes)
	if m.flushBytes > 0 {
		unflushedBytes = m.waitingBytes + max(m.flushBytes-int64(float64(m.writtenBytes)*m.inputPerOutput), 0)
		d.Stalled = now.Sub(m.flushedAt)
	}
	d.Bytes = max(unflushedBytes, m.owedBytes)
	return d
}

// Debt returns the debt for the batches of [DB.Commit], at the current time of Config.Clock. It never waits for the disk.
//
// REQUIRES: the database was opened with [Open].
func (d *DB) Debt(now time.Time) Debt { return d.debt.debt(now) }

// MeasureLevelZero updates the part of the debt that LSM compactions cause. Call it every second or so. It may wait for
// the disk.
//
// REQUIRES: the database was opened with [Open].
func (d *DB) MeasureLevelZero() {
	if d.debt.swapOutdated(false) {
		d.debt.setSublevels(int64(d.pebble.Metrics().Levels[0].Sublevels))
	}
}

// meteredFile is a table or a blob file whose writes pay off the debt.
type meteredFile struct {
	vfs.File
	meter   *debtMeter
	isFlush bool
}

// Write implements File.
func (f *meteredFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	f.meter.wrote(n, f.isFlush)
	return n, err
}
