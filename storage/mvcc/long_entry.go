package mvcc

// A "long" entry is a log entry that is too large for one Pebble batch, so it is written in several batches. The last
// one marks the entry as applied, and writes the data that has no revision, such as records. While the entry is partly
// written:
//
//  1. Reads at a revision do not see the new rows, because the store's revision has not advanced yet. LeaseKeys and
//     the evaluation of writes do see them. That is correct for evaluation, which must see all earlier writes.
//  2. A crash is harmless, because the entry is applied again and writes the same rows.
//  3. A marker row, metaPartlyApplied, tells [Store.Verify] not to report the new rows as corruption.
//  4. [Store.WriteTombstones] must also check a key's older versions before it removes the key from the lease index.
//     The entry might revoke the key's lease and then put the key without a lease. The newest version then has no
//     lease, but the revocation still needs the index to find the key (see attachedAgain).

// defaultLongBytes is the default for SetLongBytes. If an entry's effects exceed this size, they are written in
// batches of about this size.
const defaultLongBytes = 16 << 20

// SetLongBytes sets the size above which a log entry is applied in several Pebble batches. Call it before the store is
// used.
func (s *Store) SetLongBytes(n int) { s.longBytes = n }

// IsLong reports whether a log entry of this size is too large to be applied together with other entries.
func (s *Store) IsLong(bytes int) bool { return bytes > s.longBytes }

// IsPartlyApplied reports whether an entry that takes several batches (see [Store.IsLong]) has been written only in
// part.
func (s *Store) IsPartlyApplied() (bool, error) {
	partlyAppliedRev, err := s.readMetaRevision(metaPartlyApplied)
	return partlyAppliedRev > s.Revision(), err
}

func (b *Batch) beginLong() {
	if b.indexed < len(b.out.Events) || b.long {
		panic("mvcc: a long entry must precede all other changes in its batch")
	}
	b.rows = b.store.db.NewBatch()
	b.long = true
}

// maybeWriteLong commits the rows collected so far, once they reach longBytes.
func (b *Batch) maybeWriteLong() error {
	if b.rows.Len() < b.store.longBytes {
		return nil
	}
	// Add the index rows first, so that each version is in the same batch as its index row.
	if err := b.addIndex(); err != nil {
		return err
	}
	return b.writeLong()
}

func (b *Batch) writeLong() error {
	if err := b.rows.Set(b.store.group.metaKey(metaPartlyApplied), encodeRevision(b.next.Revision), nil); err != nil {
		return err
	}
	b.store.partlyAppliedRev = b.next.Revision
	b.written += b.rows.Len()
	b.store.workDone.Add(1)
	if err := b.store.commitRows(b.rows); err != nil {
		return err
	}
	b.rows = b.store.db.NewBatch()
	return nil
}

// endLong writes the remaining rows of a long entry, if b holds such an entry. It also deletes the metaPartlyApplied
// row once that row is no longer needed.
func (b *Batch) endLong() error {
	if b.long {
		if err := b.writeLong(); err != nil {
			return err
		}
		if err := b.rows.Close(); err != nil {
			return err
		}
	}
	// The metaPartlyApplied row marks a large log entry as partly written. Delete the row only when that entry is
	// complete. After a crash, earlier entries may be replayed first, and they must leave the row in place.
	if b.store.partlyAppliedRev == 0 || b.store.partlyAppliedRev > b.next.Revision {
		return nil
	}
	b.store.partlyAppliedRev = 0
	return b.pb.Delete(b.store.group.metaKey(metaPartlyApplied), nil)
}
