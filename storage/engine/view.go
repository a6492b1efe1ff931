package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Range is the key range [Lower, Upper).
type Range struct{ Lower, Upper []byte }

// forceFlushDelay is how long NewFileIters waits for a memtable flush before forcing one. It must be positive, because
// Pebble treats 0 as "wait forever".
const forceFlushDelay = time.Millisecond

// NewFileIter waits until the rows in [lower, upper) are flushed, and returns an iterator over them. The iterator pins
// no memtables, so it may be kept for hours.
//
// If the disk might not take a flush (see [DB.HasAmpleRoom]), the iterator reads the memtables instead, and pins them.
func NewFileIter(ctx context.Context, db *DB, lower, upper []byte) (*Iterator, error) {
	its, err := NewFileIters(ctx, db, []Range{{lower, upper}})
	if err != nil {
		return nil, err
	}
	return its[0], nil
}

// NewFileIters is like NewFileIter, but returns an iterator for each range. All iterators share one read view.
func NewFileIters(ctx context.Context, db *DB, ranges []Range) (its []*Iterator, err error) {
	keys := make([]pebble.KeyRange, len(ranges))
	for i, r := range ranges {
		keys[i] = pebble.KeyRange{Start: r.Lower, End: r.Upper}
	}
	isReadOnly := db.rewrites == nil
	mayWait := isReadOnly || db.HasAmpleRoom()
	// Hold the lock to keep [Replace] from running meanwhile. Pebble panics if a key range is replaced while the read
	// view below depends on unflushed rows in that range (pebblefaults.TestViewDuringExciseCrashes).
	db.replaceMu.RLock()
	defer db.replaceMu.RUnlock()
	view := db.pebble.NewEventuallyFileOnlySnapshot(keys)
	defer func() {
		// The iterators pin their files, so the view is no longer needed.
		if cerr := view.Close(); err == nil {
			err = cerr
		}
		if err != nil {
			for _, it := range its {
				_ = it.Close()
			}
			its = nil
			err = fmt.Errorf("engine: cannot open a read view: %w", err)
		}
	}()
	if mayWait {
		if err := view.WaitForFileOnlySnapshot(ctx, forceFlushDelay); err != nil {
			return nil, err
		}
	}
	for _, r := range ranges {
		it, err := view.NewIter(&IterOptions{LowerBound: r.Lower, UpperBound: r.Upper})
		if err != nil {
			return its, err
		}
		its = append(its, it)
	}
	return its, nil
}
