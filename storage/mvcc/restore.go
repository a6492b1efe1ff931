package mvcc

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// restoreBatchBytes is the approximate size of one batch of a Restore.
	restoreBatchBytes = 256 << 10
	// maxRestoreBufferBytes is the size up to which a batch's buffer is reused. It has room for a value of 1.5 MiB.
	maxRestoreBufferBytes = 4 << 20
)

// Restore loads the contents of a snapshot file into empty groups, before their raft logs are created. It is not safe
// for concurrent use.
//
// Call Version for each version in revision order, Lease for each lease, and then Finish.
type Restore struct {
	db      *engine.DB
	groups  []GroupID
	groupOf func(key []byte) GroupID

	batch *engine.Batch
	// index holds the new rows of the revision index. They come in order, which Pebble exploits only within a batch.
	index   *engine.Batch
	last    Revision
	written map[GroupID]int64
	// filters is nil unless ExpectBytes was called.
	filters *restoreFilters
	// leases holds the IDs of the restored leases.
	leases                    map[int64]bool
	keyBuf, valueBuf, headBuf []byte
}

// NewRestore returns a Restore that writes to the given groups in db.
func NewRestore(db *engine.DB, groups []GroupID, groupOf func(key []byte) GroupID) *Restore {
	return &Restore{
		db: db, groups: groups, groupOf: groupOf, batch: db.NewReusedBatch(maxRestoreBufferBytes), index: db.NewBatch(),
		written: map[GroupID]int64{}, leases: map[int64]bool{},
	}
}

// MaxImportedRevision is the highest revision that a snapshot or a migration may import. It leaves room for later
// writes.
const MaxImportedRevision = 7 << 60

// Version adds a version of a key.
func (r *Restore) Version(v *Version) error {
	rev := v.Rev
	switch last := r.last; {
	case rev.Main <= 0 || rev.Sub < 0 || rev.Sub > maxSub:
		return fmt.Errorf("mvcc: cannot restore a change with the invalid revision %d.%d", rev.Main, rev.Sub)
	case rev.Compare(last) <= 0:
		return fmt.Errorf("mvcc: restore: revision %d.%d is out of order: the previous revision is %d.%d", rev.Main, rev.Sub, last.Main, last.Sub)
	case len(v.Key) == 0:
		return fmt.Errorf("mvcc: restore: revision %d.%d has no key", rev.Main, rev.Sub)
	case !v.Tombstone && (v.Head.Mod != rev.Main || v.Head.Create <= 0 || v.Head.Create > rev.Main || v.Head.Version <= 0 || v.Head.Version > MaxImportedRevision):
		return fmt.Errorf("mvcc: restore: revision %d.%d of key %q has inconsistent metadata: version %d, create revision %d, mod revision %d",
			rev.Main, rev.Sub, v.Key, v.Head.Version, v.Head.Create, v.Head.Mod)
	}
	r.last = rev
	g := r.groupOf(v.Key)
	// Only the metadata go into r.valueBuf, so that the value is copied once.
	r.valueBuf = r.valueBuf[:0]
	var value []byte
	if !v.Tombstone {
		r.valueBuf = appendRecord(r.valueBuf, v.Head, nil)
		value = v.Value
	}
	recordBytes := len(r.valueBuf) + len(value)
	r.written[g] += versionBytes(v.Key, recordBytes)
	r.filters.add(v, needsHeadRow(recordBytes))
	var err error
	r.keyBuf = g.headKey(r.keyBuf[:0], v.Key)
	if v.Tombstone && r.filters.mayHaveHeadRow(v.Key) {
		err = r.delete(r.keyBuf)
	} else if needsHeadRow(recordBytes) {
		r.headBuf = (&headRow{v.Head, rev.Sub}).append(r.headBuf[:0])
		err = r.set(r.keyBuf, r.headBuf)
	}
	if err != nil {
		return err
	}
	r.keyBuf = g.dataKey(r.keyBuf[:0], v.Key, rev)
	if err := r.setJoined(r.keyBuf, r.valueBuf, value); err != nil {
		return err
	}
	if !v.Tombstone && v.Head.Lease != 0 {
		// Attach the key to its lease. pruneLeaseIndex deletes this row if a later version detaches the key.
		r.keyBuf = g.attachKey(r.keyBuf[:0], v.Head.Lease, v.Key)
		if err := r.set(r.keyBuf, nil); err != nil {
			return err
		}
	}
	r.keyBuf = g.revsKey(r.keyBuf[:0], rev)
	return r.index.Set(r.keyBuf, v.Key, nil) // It is smaller than r.batch, and is committed with it.
}

// Lease adds a lease.
func (r *Restore) Lease(id, ttl, remaining int64) error {
	r.leases[id] = true
	r.keyBuf = CoreGroup.leaseKey(r.keyBuf[:0], id)
	r.valueBuf = appendLease(r.valueBuf[:0], ttl, remaining)
	return r.set(r.keyBuf, r.valueBuf)
}

func (r *Restore) set(key, value []byte) error { return r.setJoined(key, value, nil) }

// setJoined writes a row whose value has two parts.
func (r *Restore) setJoined(key, first, second []byte) error {
	row := r.batch.SetDeferred(len(key), len(first)+len(second))
	copy(row.Key, key)
	copy(row.Value, first)
	copy(row.Value[len(first):], second)
	err := row.Finish()
	if err == nil && r.batch.Len() >= restoreBatchBytes {
		err = r.commit()
	}
	if err != nil {
		return fmt.Errorf("mvcc: cannot write the restored data: %w", err)
	}
	return nil
}

func (r *Restore) delete(key []byte) error {
	if err := r.batch.Delete(key, nil); err != nil || r.batch.Len() < restoreBatchBytes {
		return err
	}
	return r.commit()
}

func (r *Restore) commit() error {
	for _, b := range []*engine.Batch{r.index, r.batch} {
		if err := b.Commit(engine.NoSync); err != nil {
			return err
		}
		b.Reset()
	}
	return nil
}

// Finish sets every group to the given revision, and flushes the restored data. compactedRev and scrubbedRev may be 0.
//
// REQUIRES: scrubbedRev <= compactedRev <= revision, and no version is above revision.
func (r *Restore) Finish(revision, compactedRev, scrubbedRev int64) error {
	if revision > MaxImportedRevision {
		return fmt.Errorf("mvcc: cannot restore data at revision %d: the revision is too high", revision)
	}
	if revision < r.last.Main || scrubbedRev > compactedRev || compactedRev > revision {
		return fmt.Errorf("mvcc: cannot restore data with inconsistent revisions: current=%d, compacted=%d, "+
			"physically compacted=%d, newest write=%d",
			revision, compactedRev, scrubbedRev, r.last.Main)
	}
	for _, g := range r.groups {
		// Commit the pending batch first, because r.reconcileLeases reads the restored rows from the database.
		if err := r.commit(); err != nil {
			return fmt.Errorf("mvcc: cannot write the restored data: %w", err)
		}
		if err := r.reconcileLeases(g); err != nil {
			return err
		}
		applied := Applied{Revision: revision, Written: r.written[g]}
		err := r.set(g.metaKey(metaApplied), applied.encode())
		if err == nil {
			err = r.set(g.metaKey(metaHeadRows), nil)
		}
		if err == nil && scrubbedRev > 0 {
			err = r.set(g.metaKey(metaScrubbed), encodeRevision(scrubbedRev))
		}
		if err == nil && g == CoreGroup {
			err = r.set(g.metaKey(metaClosed), encodeRevision(revision))
			if err == nil && compactedRev > 0 {
				err = r.set(g.metaKey(metaCompacted), encodeRevision(compactedRev))
			}
		}
		if err != nil {
			return err
		}
	}
	err := r.commit()
	if err == nil {
		err = r.db.Flush()
	}
	if err != nil {
		return fmt.Errorf("mvcc: cannot flush the restored data to disk: %w", err)
	}
	return nil
}

// reconcileLeases removes stale rows from g's lease index. It also adds a row to core for each lease that has keys in
// g.
func (r *Restore) reconcileLeases(g GroupID) error {
	s, err := Open(r.db, g)
	if err != nil {
		return err
	}
	// lastJoined is the ID of the last lease that was recorded in core. The lease index is sorted by lease, so
	// comparing with this ID is enough to skip duplicates.
	var lastJoined int64
	return r.pruneLeaseIndex(context.Background(), s, func(lease int64) error {
		if g == CoreGroup || lease == lastJoined || !r.leases[lease] {
			return nil
		}
		lastJoined = lease
		return r.set(CoreGroup.joinKey(nil, lease, g), nil)
	})
}

// pruneLeaseIndex deletes the stale rows of the lease index, and calls fn with the lease of each remaining row.
//
// REQUIRES: the restored rows are committed.
func (r *Restore) pruneLeaseIndex(ctx context.Context, s *Store, fn func(lease int64) error) error {
	lower, upper := s.group.bounds(tableAttach)
	return s.each(lower, upper, func(row, _ []byte) error {
		lease, key := splitAttachKey(row)
		if !r.filters.mayHaveLeftLease(key) {
			return fn(lease)
		}
		h, live, err := s.Head(key)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if !live || h.Lease != lease {
			return r.delete(row)
		}
		return fn(lease)
	})
}

// Drop releases the restore's resources, whether or not it has finished.
func (r *Restore) Drop() { _ = errors.Join(r.index.Close(), r.batch.Close()) }
