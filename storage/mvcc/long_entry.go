package mvcc

import "errors"

// A long entry is a log entry that is too large for one Pebble batch. Its puts and deletes are written in several
// batches, and only the last batch marks the entry as applied:
//
//  1. Until the last batch, the new rows are above the store's revision. Only reads that specify no revision
//     see them, such as LeaseKeys and the reads in storage/evaluate. Evaluation must see the changes of
//     entries in flight anyway.
//  2. A crash between batches leaves some of the rows. The entry is committed, so it is applied again
//     after the restart and writes the same rows. Rows without a revision, such as records and
//     compactions, are in the last batch.
//  3. Until the entry is applied, metaUnfinished holds the highest revision of the rows written so far,
//     so that Verify does not report these rows as damage.
//  4. WriteTombstones may run between batches. The rest of the entry might revoke a lease, so the keys of
//     that lease must stay in the lease index (see attachedAgain).

// defaultLongBytes is the default for SetLongBytes. If an entry's effects are larger, they are written in batches
// of about this size.
const defaultLongBytes = 16 << 20

// SetLongBytes sets the size above which a log entry counts as long. The effects of a long entry are written in several
// batches of about n bytes. SetLongBytes must be called before the store is used.
func (s *Store) SetLongBytes(n int) { s.longBytes = n }

// IsLong reports whether a log entry is so large that it needs its own [Batch]. bytes is the size of the entry's
// effects (its encoded writes).
func (s *Store) IsLong(bytes int) bool { return bytes > s.longBytes }

// IsPartlyApplied reports whether an entry that takes several batches (see [Store.IsLong]) has been written only in
// part.
func (s *Store) IsPartlyApplied() (bool, error) {
	unfinished, err := s.readMetaRevision(metaUnfinished)
	return unfinished > s.Revision(), err
}

func (b *Batch) beginLong() {
	if b.indexed < len(b.out.Events) || b.long {
		panic("mvcc: a long entry must precede all other changes in its batch")
	}
	b.rows, b.long = b.store.db.NewBatch(), true
}

// maybeWriteLong commits the rows collected so far, once they reach longBytes. This splits a large log entry (see
// [Store.IsLong]) into several writes.
func (b *Batch) maybeWriteLong() error {
	if b.rows.Len() < b.store.longBytes {
		return nil
	}
	// Add the index rows first, so that each version is in the same batch as its index row.
	return errors.Join(b.addIndex(), b.writeLong())
}

func (b *Batch) writeLong() error {
	if err := b.rows.Set(b.store.group.metaKey(metaUnfinished), encodeRevision(b.next.Revision), nil); err != nil {
		return err
	}
	b.store.unfinished = b.next.Revision
	b.written += b.rows.Len()
	b.store.worked.Add(1)
	if err := b.store.commitRows(b.rows); err != nil {
		return err
	}
	b.rows = b.store.db.NewBatch()
	return nil
}

// endLong writes the remaining rows of a long entry, if the batch has such an entry (see [Store.IsLong]). Once the
// entry is completely written, endLong also removes the marker that records it as partly written.
func (b *Batch) endLong() error {
	if b.long {
		if err := errors.Join(b.writeLong(), b.rows.Close()); err != nil {
			return err
		}
	}
	// After a crash, this batch might hold only entries that precede a partly written long entry. So keep the
	// metaUnfinished marker until the applied revision has reached the revision in the marker.
	if b.store.unfinished == 0 || b.store.unfinished > b.next.Revision {
		return nil
	}
	b.store.unfinished = 0
	return b.pb.Delete(b.store.group.metaKey(metaUnfinished), nil)
}
