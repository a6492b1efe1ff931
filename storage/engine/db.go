package engine

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/pebbledash/pebbledash/storage/headroom"
)

// DB is an open Pebble database.
//
// Open every read view through DB. A view opened directly in Pebble could see a half-finished [Replace]
// (pebblefaults.TestReaderSeesHalfOfReplacement).
type DB struct {
	pebble *pebble.DB
	// fs and dir locate the files. fs is the caller's file system, without our wrappers.
	fs  FS
	dir string
	// packed is set if the database is tuned for rarely read data, with stronger compression (see Config.Packed).
	packed bool
	// hasWAL is set if the database writes a write-ahead log.
	hasWAL bool
	// memTableBytes is Config.MemTableBytes.
	memTableBytes uint64
	// excises is a pointer to failStop.excises, if the database is writable.
	excises *atomic.Int32
	// rewrites and failedDeletions are nil unless the database is writable.
	rewrites        *rewriteCount
	failedDeletions *failedDeletions
	// held is nil unless Config.HoldFiles is set.
	held *heldFS
	// unflushed counts the bytes of DB.Commit that are only in memory.
	unflushed *unflushedCount
	// debt is nil unless the database is writable.
	debt *debtMeter
	// disk is Config.Disk.
	disk *headroom.Disk
	// manifestPath is the last result of findManifest, or nil.
	manifestPath atomic.Pointer[string]
	// probeMu serializes test writes, which share their files. No other lock is taken under it.
	probeMu sync.Mutex

	// replaceMu keeps Replace from running during NewFileIters or Checkpoint. No other lock is taken under it.
	replaceMu sync.RWMutex
	// replaceState describes the running Replace, or points to an empty struct if none is running. The pointer changes
	// whenever a Replace begins or ends, so readers can detect a Replace without a lock.
	replaceState atomic.Pointer[replacement]
}

func newDB(db *pebble.DB, fs FS, dir string) *DB {
	d := &DB{pebble: db, fs: fs, dir: dir, excises: new(atomic.Int32), unflushed: new(unflushedCount)}
	d.replaceState.Store(&replacement{})
	return d
}

// NewIter opens an iterator. It waits for any [Replace] that overlaps the bounds.
func (d *DB) NewIter(o *IterOptions) (*Iterator, error) {
	for {
		before := d.replaceState.Load()
		if before.touches(o.GetLowerBound(), o.GetUpperBound()) {
			<-before.done
			continue
		}
		it, err := d.pebble.NewIter(o)
		if err != nil || d.replaceState.Load() == before {
			return it, err
		}
		if err := it.Close(); err != nil {
			return nil, err
		}
	}
}

// Get returns the value of a key, or ErrNotFound. The value is valid until closer is closed. Get waits for any
// [Replace] that covers the key.
func (d *DB) Get(key []byte) (value []byte, closer io.Closer, err error) {
	for {
		before := d.replaceState.Load()
		if before.done != nil && Compare(before.lower, key) <= 0 && Compare(key, before.upper) < 0 {
			<-before.done
			continue
		}
		value, closer, err = d.pebble.Get(key)
		// If a blob file cannot be read, Pebble returns an empty value, and the error only from Close
		// (pebblefaults.TestFailedBlobReadGivesEmptyValue).
		if it, ok := closer.(*Iterator); ok && it.Error() != nil {
			return nil, nil, it.Close()
		}
		if d.replaceState.Load() == before {
			return value, closer, err
		}
		if err == nil {
			if err := closer.Close(); err != nil {
				return nil, nil, err
			}
		}
	}
}

// GetCopy is like [DB.Get], but returns a copy of the value, or nil if the key does not exist. An empty value is not
// nil.
func (d *DB) GetCopy(key []byte) ([]byte, error) {
	value, closer, err := d.Get(key)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	value = append([]byte{}, value...)
	return value, closer.Close()
}

// The following methods call Pebble directly. They open no read view, so they need not wait for a [Replace].

// NewBatch returns an empty, write-only batch.
func (d *DB) NewBatch() *Batch { return d.pebble.NewBatch() }

// NewReusedBatch is like NewBatch, but the batch keeps a buffer of up to maxBytes when it is reset. The default is 1 MiB.
func (d *DB) NewReusedBatch(maxBytes int) *Batch {
	return d.pebble.NewBatch(pebble.WithMaxRetainedSizeBytes(maxBytes))
}

// Commit commits a batch without a sync, and counts its bytes for [DB.CheckWritable] and [DB.Debt].
func (d *DB) Commit(b *Batch) error {
	d.unflushed.committedBytes.Add(int64(b.Len()))
	d.debt.commit(b)
	defer d.unflushed.bytes.Add(int64(b.Len()))
	return b.Commit(NoSync)
}

// Set writes a row.
func (d *DB) Set(key, value []byte, opts *WriteOptions) error { return d.pebble.Set(key, value, opts) }

// Delete deletes a row.
func (d *DB) Delete(key []byte, opts *WriteOptions) error { return d.pebble.Delete(key, opts) }

// DeleteRange deletes the rows in [lower, upper).
func (d *DB) DeleteRange(lower, upper []byte, opts *WriteOptions) error {
	return d.pebble.DeleteRange(lower, upper, opts)
}

// Ingest durably adds SSTables, and takes ownership of their files. Their rows override existing rows.
//
// REQUIRES: the SSTables do not overlap.
func (d *DB) Ingest(ctx context.Context, paths []string) error { return d.pebble.Ingest(ctx, paths) }

// Excise atomically deletes the rows in [lower, upper). It also deletes the files that hold only such rows.
//
// REQUIRES: lower and upper are keys without a version suffix (see [AppendPrefix]).
func (d *DB) Excise(ctx context.Context, lower, upper []byte) error {
	return d.guardExcise(ctx, func(ctx context.Context) error {
		return d.pebble.Excise(ctx, pebble.KeyRange{Start: lower, End: upper})
	})
}

// guardExcise calls excise. During the call, any failed read of a table is fatal (see [failStop]).
func (d *DB) guardExcise(ctx context.Context, excise func(context.Context) error) error {
	d.excises.Add(1)
	defer d.excises.Add(-1)
	// Never cancel an excise. Pebble would treat a canceled read as the end of a table, and lose rows.
	return excise(context.WithoutCancel(ctx))
}

// Flush makes all commits durable, even without a write-ahead log.
func (d *DB) Flush() error { return d.pebble.Flush() }

// AsyncFlush starts a flush, and returns a channel that is closed when the flush is done.
func (d *DB) AsyncFlush() (flushed <-chan struct{}, err error) { return d.pebble.AsyncFlush() }

// Compact runs an LSM compaction of [lower, upper].
func (d *DB) Compact(ctx context.Context, lower, upper []byte) error {
	return d.pebble.Compact(ctx, lower, upper, false /* parallelize */)
}

// Metrics returns Pebble's counters.
func (d *DB) Metrics() *Metrics {
	m := d.pebble.Metrics()
	// Pebble counts the local blob files from zero after each start, so DiskSpaceUsage would be too low, or wrap around.
	// All our files are local (pebblefaults.TestBlobFilesAreNotCountedAfterOpen).
	m.BlobFiles.Local.LiveCount = m.BlobFiles.LiveCount
	m.BlobFiles.Local.LiveSize = m.BlobFiles.LiveSize
	if !d.hasWAL {
		m.WAL.BytesWritten = 0 // Pebble reports the flushed bytes instead (pebblefaults.TestDisabledLogCountsBytes).
	}
	return m
}

// EstimateDiskUsage estimates the size of [lower, upper] on disk.
func (d *DB) EstimateDiskUsage(lower, upper []byte) (uint64, error) {
	return d.pebble.EstimateDiskUsage(lower, upper)
}

// A TableInfo describes one of a database's tables.
type TableInfo struct {
	// First is a lower bound of the table's keys. The caller must not change it.
	First []byte
	Bytes uint64
}

// Tables lists the tables that are in use.
func (d *DB) Tables() ([]TableInfo, error) {
	levels, err := d.pebble.SSTables()
	var all []TableInfo
	for _, table := range slices.Concat(levels...) {
		all = append(all, TableInfo{First: table.Smallest.UserKey, Bytes: table.Size})
	}
	return all, err
}

// Close closes the database. REQUIRES: no other call is in progress, and every iterator is closed.
func (d *DB) Close() error {
	defer d.held.releaseAll()
	return d.pebble.Close()
}
