package pebblefaults

import (
	"bytes"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// These faults overlook damage, waste resources, or count wrongly.

// A wrong checksum in a blob file reaches one reader, but not EventListener.DataCorruption.
func TestDamagedBlobIsNotReported(t *testing.T) {
	fs := closedWithBlob(t)
	blob := find(t, fs, ".blob")
	flipByte(t, fs, blob, bytes.Index(readFile(t, fs, blob), []byte(blobValue)))
	var isReported atomic.Bool
	opts := options(fs)
	opts.EventListener.DataCorruption = func(pebble.DataCorruptionInfo) { isReported.Store(true) }
	db := open(t, opts)
	defer db.Close()
	it, err := db.NewIter(nil)
	require.NoError(t, err)
	defer it.Close()
	require.True(t, it.First())
	_, err = it.ValueAndErr()
	require.True(t, pebble.IsCorruptionError(err), "%v", err)
	requireFault(t, !isReported.Load(), "the check of blocks in checkedFile.ReadAt (checkedfs.go)")
}

// Open checks the sizes of tables, but not of blob files.
func TestOpenOverlooksEmptyBlobFile(t *testing.T) {
	fs := closedWithBlob(t)
	writeFile(t, fs, find(t, fs, ".blob"), nil)
	db, err := pebble.Open("db", options(fs))
	requireFault(t, err == nil, "the call of checkSizes in OpenReadOnly (readonly.go)")
	require.NoError(t, db.Close())
}

// ValidateBlockChecksums skips the blocks that hold the values of older versions.
func TestValidationSkipsValueBlocks(t *testing.T) {
	const value = "the value of both versions"
	fs := vfs.NewMem()
	writeTable(t, fs, "table", value, version("a", 2), version("a", 1))
	content := readFile(t, fs, "table")
	require.Equal(t, 2, bytes.Count(content, []byte(value)))
	content[bytes.LastIndex(content, []byte(value))] ^= 0xff
	table, err := sstable.NewMemReader(content, options(fs).MakeReaderOptions())
	require.NoError(t, err)
	defer table.Close()
	requireFault(t, table.ValidateBlockChecksums() == nil, "the blocks of values from tableBlocks (checkfile.go)")
}

// The wrapper around each new table does not close its file if the last sync fails.
func TestFailedSyncLeaksFile(t *testing.T) {
	f, err := vfs.NewMem().Create("table", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	inner := &unsyncableFile{File: f}
	table := vfs.NewSyncingFile(inner, vfs.SyncingFileOptions{})
	_, err = table.Write([]byte("rows"))
	require.NoError(t, err)
	require.ErrorIs(t, table.Close(), errorfs.ErrInjected)
	requireFault(t, !inner.isClosed, "the call of close in bufferedFile.flush (tablefs.go)")
}

type unsyncableFile struct {
	vfs.File
	isClosed bool
}

func (*unsyncableFile) Sync() error     { return errorfs.ErrInjected }
func (*unsyncableFile) SyncData() error { return errorfs.ErrInjected }

func (f *unsyncableFile) Close() error {
	f.isClosed = true
	return f.File.Close()
}

// A failed flush is repeated without a pause or a limit.
func TestFailedFlushSpins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxFailures = 100
		var failures atomic.Int64
		opts := options(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && path.Ext(op.Path) == ".sst" && failures.Add(1) < maxFailures {
				return errorfs.ErrInjected
			}
			return nil
		})))
		db := open(t, opts)
		defer db.Close()
		require.NoError(t, db.Set(key("a"), nil, pebble.NoSync))
		_, err := db.AsyncFlush()
		require.NoError(t, err)
		synctest.Wait() // No time passes.
		require.Positive(t, failures.Load())
		requireFault(t, failures.Load() == maxFailures, "maxBackgroundErrors (events.go), if Pebble now gives up by itself")
	})
}

// Closing the iterator of a read view starts no deletion of the files that only it has held.
func TestClosedViewLeavesObsoleteFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		db := open(t, options(fs))
		defer db.Close()
		flush(t, db, "v", key("a"))
		table := find(t, fs, ".sst")
		all := pebble.KeyRange{Start: key("a"), End: key("b")}
		view := db.NewEventuallyFileOnlySnapshot([]pebble.KeyRange{all})
		it, err := view.NewIter(nil)
		require.NoError(t, err)
		require.NoError(t, view.Close())
		require.NoError(t, db.Excise(t.Context(), all))
		require.NoError(t, it.Close())
		synctest.Wait()
		_, err = fs.Stat(table)
		requireFault(t, err == nil, "DB.startDeletions (deletions.go)")

		require.NoError(t, db.Flush())
		synctest.Wait()
		_, err = fs.Stat(table)
		require.Error(t, err, "the table was not obsolete")
	})
}

// The counters of local blob files start from zero at each Open.
func TestBlobFilesAreNotCountedAfterOpen(t *testing.T) {
	db := open(t, options(closedWithBlob(t)))
	defer db.Close()
	blobs := db.Metrics().BlobFiles
	require.Positive(t, blobs.LiveSize)
	requireFault(t, blobs.Local.LiveSize == 0, "the correction of BlobFiles.Local in DB.Metrics (db.go)")
}

// A database without a write-ahead log counts its flushed bytes as written to the log.
func TestDisabledLogCountsBytes(t *testing.T) {
	opts := options(vfs.NewMem())
	opts.DisableWAL = true
	db := open(t, opts)
	defer db.Close()
	flush(t, db, "v", key("a"))
	requireFault(t, db.Metrics().WAL.BytesWritten > 0, "the correction of WAL.BytesWritten in DB.Metrics (db.go)")
}
