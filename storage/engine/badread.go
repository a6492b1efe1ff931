package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// rereadFile reads a manifest or write-ahead log twice, and fails if the results differ. Without this check, Pebble
// would treat a misread record as the end of the file, and delete all newer data (see TestBadReadDuringOpen).
type rereadFile struct {
	File
	name   string
	offset int64
}

// Read implements File.
func (f *rereadFile) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	reread := make([]byte, n)
	if _, err := f.ReadAt(reread, f.offset); err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	if !bytes.Equal(p[:n], reread) {
		return 0, fmt.Errorf("engine: two reads of %s at byte %d returned different data", f.name, f.offset)
	}
	f.offset += int64(n)
	return n, err
}

// scannedTable is a table that one iterator has opened for an LSM compaction or a long scan.
//
// If Pebble 2.1.7 cannot read the last value of an LSM compaction, it drops the error and writes an empty value
// (pebblefaults.TestFailedReadInCompactionLosesValue). So Close reports the error again, which fails the LSM compaction
// (see TestBadReadDuringCompaction).
type scannedTable struct {
	File
	readErr error
	// corrupt points to failStop.corrupt.
	corrupt *atomic.Bool
}

// ReadAt implements File.
func (f *scannedTable) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	f.readErr = cmp.Or(f.readErr, err)
	return n, err
}

// Close implements File.
func (f *scannedTable) Close() error {
	err := cmp.Or(f.readErr, f.File.Close())
	if err == nil && f.corrupt.Load() {
		// Wrap ErrCorruption, because any other error would stop the database after some retries. A stopped database
		// cannot be closed, and Breaker.Open needs to close a damaged one.
		return fmt.Errorf("engine: the database has a corrupt block: %w", pebble.ErrCorruption)
	}
	return err
}
