package engine

import (
	"context"
	"errors"
)

// CommittedBytes returns the size of all batches that have gone through [DB.Commit].
func (d *DB) CommittedBytes() int64 { return d.unflushed.committedBytes.Load() }

// UnflushedBytes estimates how many of those bytes are only in the memtables.
func (d *DB) UnflushedBytes() int64 { return d.unflushed.bytes.Load() }

// RenewMemTables flushes the memtables, and replaces them with new ones. A memtable takes memory only as far as it has
// ever been filled, and Pebble alternates between the same two. So this call gives back what a burst of writes took.
//
// REQUIRES: [DB.CheckWritable] has passed.
func (d *DB) RenewMemTables(ctx context.Context) (err error) {
	// Pebble keeps the memtable that was released last for reuse, and frees the one that it kept before. So pin both old
	// memtables and a new one, and release them in this order.
	const numPinned = 3
	var pins []*Iterator
	defer func() {
		for _, pin := range pins {
			err = errors.Join(err, pin.Close())
		}
	}()
	for range numPinned {
		pin, err := d.pebble.NewIter(nil) // It reads nothing, so it need not wait for a Replace.
		if err != nil {
			return err
		}
		pins = append(pins, pin)
		flushed, err := d.AsyncFlush()
		if err != nil {
			return err
		}
		select {
		case <-flushed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
