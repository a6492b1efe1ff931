package engine

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Replace replaces all rows in [lower, upper) with the rows of the given SSTable files, and takes ownership of those
// files. A reader sees the old rows or the new ones, never a mix. Open iterators stay valid.
//
// When Replace returns, the new rows and all earlier commits to db are durable.
//
// REQUIRES: all keys in the files are in [lower, upper), and nothing writes to that range. Neither lower nor
// upper has a version suffix.
func Replace(ctx context.Context, db *DB, lower, upper []byte, paths []string) error {
	// Flush first, to make earlier commits durable. This also saves IngestAndExcise from doing its own flush, which
	// could block all commits.
	if err := db.Flush(); err != nil {
		return fmt.Errorf("engine: cannot flush the database before replacing a key range: %w", err)
	}
	err := db.replace(lower, upper, func() error {
		return db.guardExcise(ctx, func(ctx context.Context) error {
			_, err := db.pebble.IngestAndExcise(ctx, paths, nil, nil, pebble.KeyRange{Start: lower, End: upper})
			return err
		})
	})
	if err != nil {
		return fmt.Errorf("engine: cannot replace a key range with new SSTables: %w", err)
	}
	return nil
}

// replacement describes a running Replace of [lower, upper). The zero value means that no Replace is running.
type replacement struct {
	lower, upper []byte
	done         chan struct{} // closed when the rows are no longer being replaced
}

// touches reports whether a running [Replace] overlaps [lower, upper). A nil bound is unbounded.
func (r *replacement) touches(lower, upper []byte) bool {
	return r.done != nil && (upper == nil || Compare(r.lower, upper) < 0) && (lower == nil || Compare(lower, r.upper) < 0)
}

// replace calls fn, which replaces the rows in [lower, upper). New reads of that range wait until fn returns.
func (d *DB) replace(lower, upper []byte, fn func() error) error {
	d.replaceMu.Lock()
	defer d.replaceMu.Unlock()
	r := &replacement{bytes.Clone(lower), bytes.Clone(upper), make(chan struct{})}
	d.replaceState.Store(r)
	defer func() {
		d.replaceState.Store(&replacement{})
		close(r.done)
	}()
	return fn()
}
