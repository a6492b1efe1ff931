package mvcc

import (
	"context"
	"slices"
)

// Delta is a read view of the versions in a range of revisions, for an incremental backup. It must be closed, and is
// not safe for concurrent use.
type Delta struct{ w *walk }

// OpenDelta opens a consistent view of the versions whose main revision is in [from, to]. ok is false if a bulk delete
// has not written all its tombstones yet. In that case, call FinishDeletes and try again.
//
// NB: versions below the compacted revision may be missing. A compaction can run concurrently, so the caller must check
// the compacted revision after OpenDelta returns.
func OpenDelta(ctx context.Context, stores []*Store, from, to int64) (d *Delta, ok bool, err error) {
	w, err := newWalk(ctx, stores, Span{}, from, to)
	if err != nil {
		return nil, false, err
	}
	if slices.ContainsFunc(w.stores, func(s storeWalk) bool { return s.keys != nil }) {
		w.close()
		return nil, false, nil
	}
	return &Delta{w}, true, nil
}

// Next moves to the next version in revision order. It returns false at the end and after an error.
func (d *Delta) Next() bool { return d.w.next() }

// Revision returns the revision of the current version, without reading its value.
func (d *Delta) Revision() Revision { return d.w.rev }

// Read fills v with the current version. The version's key and value are valid until the next call on d.
func (d *Delta) Read(v *Version) error { return d.w.read(v) }

// Err returns the error that made Next return false, if any.
func (d *Delta) Err() error { return d.w.err }

// Close releases d's Pebble iterators.
func (d *Delta) Close() { d.w.close() }
