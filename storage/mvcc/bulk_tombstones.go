package mvcc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// bulkKeys is an iterator over the keys for which a BulkDelete has yet to write tombstones. It returns them in key
// order. It must be closed, and is not safe for concurrent use.
type bulkKeys struct {
	store *Store
	d     *bulkDelete
	// scan reads the keys as they were just before d. It is set only if d deletes a range.
	scan *Scanner
	// leaseIter is an iterator over the lease index. It is set only if d revokes a lease.
	leaseIter *engine.Iterator
	// data is the iterator that reads the versions of the lease's keys.
	data *engine.Iterator
	// earlier is the list of pending bulk deletes that precede d.
	earlier bulkDeletes
	begun   bool
	// visitSpared makes the iterator also return the keys that are in the lease index but must not be deleted.
	visitSpared bool
	// spared is set if d revokes a lease that the current key did not have at the time of the revocation. Such a key
	// must not be deleted.
	spared bool

	key  []byte
	seek []byte
	err  error
}

// remainingSpan returns the span of the keys that still lack tombstones.
func (d *bulkDelete) remainingSpan() Span {
	span := d.Span()
	if len(d.lastKey) > 0 {
		span.Key = append(bytes.Clone(d.lastKey), 0)
	}
	return span
}

// bulkKeysIn returns an iterator over the keys that d deletes in the given span. It uses the read view of the given
// Pebble iterator.
//
// REQUIRES: the pending list has every earlier bulk delete whose tombstones are incomplete in that read view.
func (s *Store) bulkKeysIn(ctx context.Context, it *engine.Iterator, d *bulkDelete, span Span, pending bulkDeletes) (*bulkKeys, error) {
	k := &bulkKeys{store: s, d: d, earlier: pending.before(d.Rev.Main)}
	lower, upper := s.group.dataBounds(span)
	data, err := it.Clone(engine.CloneOptions{IterOptions: &engine.IterOptions{LowerBound: lower, UpperBound: upper}})
	if err != nil {
		return nil, fmt.Errorf("mvcc: cannot read the keys affected by a bulk delete: %w", err)
	}
	if d.Lease == 0 {
		k.scan = &Scanner{openSegment: openSegment{store: s, it: data, deletes: k.earlier}, ctx: ctx, main: d.Rev.Main - 1}
		return k, nil
	}
	k.data = data
	lower = s.group.attachKey(nil, d.Lease, span.Key)
	if span.End != nil {
		upper = s.group.attachKey(nil, d.Lease, span.End)
	} else {
		_, upper = s.group.attachBounds(d.Lease)
	}
	k.leaseIter, err = it.Clone(engine.CloneOptions{IterOptions: &engine.IterOptions{LowerBound: lower, UpperBound: upper}})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mvcc: cannot read a lease's keys during a bulk delete: %w", err), data.Close())
	}
	return k, nil
}

// next moves to the next key and sets k.key, which is valid until the following call. It returns false at the end
// or on an error (k.err).
func (k *bulkKeys) next() bool {
	if k.err != nil {
		return false
	}
	if k.scan != nil {
		ok := k.scan.Next()
		k.key = k.scan.Key()
		k.err = k.scan.Err()
		return ok && k.err == nil
	}
	for k.nextAttached() {
		h, live, err := newestVersion(k.store, k.data, &k.seek, k.key, k.d.Rev.Main-1)
		if err != nil {
			k.err = err
			return false
		}
		k.spared = !live || h.Lease != k.d.Lease || k.earlier.deletesHead(k.key, h, k.d.Rev.Main-1)
		if !k.spared || k.visitSpared {
			return true
		}
	}
	return false
}

func (k *bulkKeys) nextAttached() (ok bool) {
	if k.begun {
		ok = k.leaseIter.Next()
	} else {
		ok = k.leaseIter.First()
		k.begun = true
	}
	if !ok {
		if err := k.leaseIter.Error(); err != nil {
			k.err = fmt.Errorf("mvcc: cannot read a lease's keys during a bulk delete: %w", err)
		}
		return false
	}
	_, k.key = splitAttachKey(k.leaseIter.Key())
	return true
}

// lease returns the lease that the current key was attached to.
func (k *bulkKeys) lease() (int64, error) {
	if k.scan != nil {
		return k.scan.lease()
	}
	return k.d.Lease, nil
}

func (k *bulkKeys) close() error {
	if k.scan != nil {
		return k.scan.Close()
	}
	return errors.Join(k.leaseIter.Close(), k.data.Close())
}

// ErrBulkDiffers means that this replica has diverged: its keys for a [BulkDelete] do not match the logged count or
// size. The deletion is completed anyway.
var ErrBulkDiffers = errors.New("mvcc: this replica has diverged: a bulk delete found an unexpected number or size of keys")

// WriteTombstones writes up to n tombstones of a [BulkDelete], and reports whether more remain. Any goroutine may call
// it. It blocks [Batch.Commit] while it writes.
func (s *Store) WriteTombstones(ctx context.Context, n int) (more bool, err error) {
	if len(s.pending()) == 0 {
		return false, nil
	}
	// NB: while s.scrubMu is held, no other goroutine can remove a BulkDelete from s.pending().
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	if len(s.pending()) == 0 {
		return false, nil
	}
	d := s.pending()[0]
	var keys []bulkKey
	exhausted := false
	if d.Lease == 0 {
		// Scan before locking s.commitMu, because the scan may have to step over many deleted keys.
		keys, exhausted, err = s.nextBulkKeys(ctx, d, n)
	}
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	if d.Lease != 0 {
		// NB: hold s.commitMu from the start of this scan until writeTombstones has advanced d.lastKey. If an obsolete
		// index row of the lease sorts after d.lastKey, Batch.Commit leaves it for a later scan to delete. Without the
		// lock, Commit could leave a row that this scan has already passed. That row would never be deleted.
		keys, exhausted, err = s.nextBulkKeys(ctx, d, n)
	}
	if err != nil {
		return true, err
	}
	laterDeletes := s.pending()[1:]
	if err := s.writeTombstones(d, laterDeletes, keys, exhausted); err != nil {
		return true, fmt.Errorf("mvcc: cannot write the tombstones of a bulk delete: %w", err)
	}
	if !exhausted {
		s.setPending(s.pending())
		return true, nil
	}
	s.setPending(laterDeletes)
	if d.written != d.Keys || d.writtenBytes != d.KeyBytes {
		err = fmt.Errorf("%w: got %d keys (%d bytes) at revision %d.%d, want %d keys (%d bytes)",
			ErrBulkDiffers, d.written, d.writtenBytes, d.Rev.Main, d.Rev.Sub, d.Keys, d.KeyBytes)
	}
	return len(laterDeletes) > 0, err
}

// bulkKey is a key and the lease that it was attached to, if any.
type bulkKey struct {
	key   []byte
	lease int64
	// spared is set if the bulk delete revokes a lease, and this key had already left that lease. Such a key gets no
	// tombstone.
	spared bool
}

// nextBulkKeys returns the next n keys to process for d. exhausted is true if fewer than n keys were left.
// REQUIRES: s.scrubMu is held, and d is the first pending BulkDelete.
func (s *Store) nextBulkKeys(ctx context.Context, d *bulkDelete, n int) (found []bulkKey, exhausted bool, err error) {
	lower, upper := s.group.span()
	view, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, false, fmt.Errorf("mvcc: cannot read the keys for a bulk delete: %w", err)
	}
	defer func() { err = errors.Join(err, view.Close()) }()
	keys, err := s.bulkKeysIn(ctx, view, d, d.remainingSpan(), nil)
	if err != nil {
		return nil, false, err
	}
	defer func() { err = errors.Join(err, keys.close()) }()
	// The lease index can have stale rows, for keys that have left the lease. Include these keys, so that the stale
	// rows get deleted.
	keys.visitSpared = true
	for len(found) < n && keys.next() {
		lease, err := keys.lease()
		if err != nil {
			return nil, false, err
		}
		found = append(found, bulkKey{bytes.Clone(keys.key), lease, keys.spared})
	}
	return found, len(found) < n, keys.err
}

// writeTombstones writes the tombstones for the given keys, updates the lease index, and records d's progress.
//
// REQUIRES: s.scrubMu and s.commitMu are held.
func (s *Store) writeTombstones(d *bulkDelete, laterDeletes bulkDeletes, keys []bulkKey, isLastBatch bool) (err error) {
	b := s.db.NewBatch()
	defer func() { err = errors.Join(err, b.Close()) }()
	next := *d
	for _, k := range keys {
		next.lastKey = k.key
		if k.spared {
			continue
		}
		rev := Revision{d.Rev.Main, d.Rev.Sub + next.written}
		err := errors.Join(b.Delete(s.group.headKey(nil, k.key), nil), b.Set(s.group.dataKey(nil, k.key, rev), nil, nil),
			b.Set(s.group.revsKey(nil, rev), k.key, nil))
		if err != nil {
			return err
		}
		next.written++
		next.writtenBytes += int64(len(k.key))
	}
	if err := s.detachDeleted(b, d, laterDeletes, keys); err != nil {
		return err
	}
	row := s.group.bulkKey(nil, d.Rev)
	if isLastBatch {
		err = b.Delete(row, nil)
	} else {
		err = b.Set(row, next.encode(), nil)
	}
	if err != nil {
		return err
	}
	if err := s.db.Commit(b); err != nil {
		return err
	}
	d.written = next.written
	d.writtenBytes = next.writtenBytes
	d.lastKey = next.lastKey
	return nil
}

// detachDeleted removes the given deleted keys from the lease index. A key's row stays if the key has been recreated
// with the same lease. The row also stays if a later bulk delete revokes that lease, because that bulk delete may need
// the row to find a recreated key.
//
// REQUIRES: s.scrubMu and s.commitMu are held.
func (s *Store) detachDeleted(b *engine.Batch, d *bulkDelete, laterDeletes bulkDeletes, keys []bulkKey) (err error) {
	keys = slices.DeleteFunc(keys, func(k bulkKey) bool { return k.lease == 0 || laterDeletes.mayUseRow(k.lease, k.key) })
	if len(keys) == 0 {
		return nil
	}
	// NB: read the applied revision from Pebble. The copy in memory may lag, because it is updated outside s.commitMu.
	row, err := s.readMeta(metaApplied)
	if err != nil {
		return err
	}
	applied, err := decodeApplied(row)
	if err != nil {
		return err
	}
	lower, upper := s.group.bounds(tableData)
	data, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, data.Close()) }()
	var seek []byte
	for _, k := range keys {
		seek = s.group.dataSeek(seek[:0], k.key, maxRevision)
		reattached, err := attachedAgain(data, seek, k.lease, d.Rev.Main, applied.Revision)
		if err != nil {
			return err
		}
		if reattached {
			continue
		}
		if err := b.Delete(s.group.attachKey(nil, k.lease, k.key), nil); err != nil {
			return err
		}
	}
	return nil
}

// attachedAgain reports whether a key that was deleted at revision minRev has been recreated with the given lease.
// seekKey is the Pebble key at which to find the key's newest version.
func attachedAgain(data *engine.Iterator, seekKey []byte, lease, minRev, applied int64) (bool, error) {
	// Check the versions from newest to oldest, and stop after the first one that is fully applied. Checking only the
	// newest version is not enough, because it can come from a partly written log entry. Suppose that this entry
	// revokes the lease and then puts the key without a lease. The newest version then has no lease, but the revocation
	// still needs the lease index to find the key (see TestTombstonesDuringLongEntry).
	for ok := data.SeekPrefixGE(seekKey); ok; ok = data.Next() {
		_, rev, err := splitDataKey(data.Key())
		if err != nil || rev.Main < minRev {
			return false, err
		}
		rec, err := data.ValueAndErr()
		if err != nil {
			return false, err
		}
		if len(rec) > 0 {
			if h, _, err := splitRecord(rec, rev.Main); err != nil || h.Lease == lease {
				return err == nil, err
			}
		}
		if rev.Main <= applied {
			return false, nil
		}
	}
	return false, data.Error()
}

// TombstoneBatchSize is the recommended n for WriteTombstones. Writing that many tombstones blocks the applying
// goroutine for a few milliseconds.
const TombstoneBatchSize = 256

// FinishDeletes writes the remaining tombstones of all bulk deletes up to revision rev.
func (s *Store) FinishDeletes(ctx context.Context, rev int64) error {
	for {
		if l := s.pending(); len(l) == 0 || l[0].Rev.Main > rev {
			return nil
		}
		if _, err := s.WriteTombstones(ctx, TombstoneBatchSize); err != nil {
			return err
		}
		runtime.Gosched() // Give the applier a chance to take s.commitMu.
	}
}
