package statedb

import (
	"context"
	"time"
)

// A memtable takes memory only as far as it is filled. So the memtables of a small and quiet store are flushed early. A busy
// store fills them, because each flush costs syncs and LSM compactions.
const (
	// The store is busy once it has written busyBytesPerSecond over a writeWindow, and until it has not for quietDelay. So
	// a storm that waits for a slow disk stays busy.
	busyBytesPerSecond = 2 << 20
	writeWindow        = 2 * time.Second
	quietDelay         = 10 * time.Second
	// An early flush needs 1/earlyFlushDivisor of the store's size, and at least minEarlyFlushBytes.
	earlyFlushDivisor  = 32
	minEarlyFlushBytes = 4 << 20
)

// memTableFitter makes the memory of the state's memtables follow the writes. It is not safe for concurrent use.
type memTableFitter struct {
	state *State
	// reservedBytes is the size of the two memtables. Pebble starts with small ones, and never shrinks them.
	reservedBytes int64
	// committedBytes is the database's count at the last call of fit.
	committedBytes int64
	// windowAt is the beginning of the current writeWindow.
	windowAt time.Time
	// committedBytesAtWindow is the database's count at windowAt.
	committedBytesAtWindow int64
	// isBusy is updated at the end of each window.
	isBusy bool
	// busyAt is the end of the last window with busyBytesPerSecond.
	busyAt time.Time
	// needsRenewal is set if the store has been busy since the memtables were last renewed.
	needsRenewal bool
}

func newMemTableFitter(st *State, now time.Time) *memTableFitter {
	committed := st.db.CommittedBytes()
	f := &memTableFitter{state: st, committedBytes: committed, windowAt: now, committedBytesAtWindow: committed}
	f.measureReserved()
	return f
}

func (f *memTableFitter) measureReserved() {
	if maxBytes := 2 * int64(f.state.cfg.MemTableBytes); f.reservedBytes < maxBytes && f.state.env.Err() == nil {
		m := f.state.db.Metrics().MemTable
		f.reservedBytes = min(max(f.reservedBytes, int64(m.Size+m.ZombieSize)), maxBytes)
	}
}

// fit flushes or renews the memtables if that is due, and reports whether it did.
func (f *memTableFitter) fit(ctx context.Context, now time.Time, storeBytes int64) bool {
	db := f.state.db
	if committed := db.CommittedBytes(); committed != f.committedBytes {
		f.committedBytes = committed
		f.measureReserved()
	}
	elapsed := now.Sub(f.windowAt)
	if elapsed < writeWindow {
		return false
	}
	if float64(f.committedBytes-f.committedBytesAtWindow) >= busyBytesPerSecond*elapsed.Seconds() {
		f.busyAt = now
	}
	f.windowAt = now
	f.committedBytesAtWindow = f.committedBytes
	if f.isBusy = now.Sub(f.busyAt) < quietDelay; f.isBusy {
		f.needsRenewal = true
		return false
	}
	flushBytes := max(storeBytes/earlyFlushDivisor, minEarlyFlushBytes)
	if flushBytes >= int64(f.state.cfg.MemTableBytes) || (!f.needsRenewal && db.UnflushedBytes() < flushBytes) {
		return false
	}
	// Saving memory is no reason to risk a failed flush, which would stop the member. Nor may it queue a memtable behind a
	// slow flush: Pebble stops all writes when a few are waiting, however empty they are.
	if f.state.env.Err() != nil || db.Metrics().Flush.NumInProgress > 0 || db.CheckWritable() != nil {
		return false
	}
	var err error
	if f.needsRenewal {
		f.needsRenewal = false
		err = db.RenewMemTables(ctx)
	} else {
		_, err = db.AsyncFlush()
	}
	if err != nil && ctx.Err() == nil {
		f.state.env.Logger.Warn("cannot flush the database to free memory", "error", err)
	}
	return err == nil
}
