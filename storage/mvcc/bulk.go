package mvcc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// A request that deletes many keys is logged as a BulkDelete, which names only a range or a lease. Each replica looks
// up the keys in its own state.
//
// Applying a BulkDelete writes a single row, which tells readers to treat the keys as deleted. The tombstones are
// written later, in small batches (bulk_tombstones.go). So a huge delete needs little memory, and does not hold up
// other requests. A BulkDelete is "pending" until all its tombstones are written.
//
// Two invariants hold:
//
//  1. A BulkDelete deletes only versions from earlier revisions. No other change in the same revision touches the
//     deleted keys.
//  2. For each deleted key, a reader sees the pending BulkDelete or the key's tombstone (see Store.view).

// BulkDelete deletes the keys in [First, Last] that exist before its revision. If Lease is not 0, it deletes only the
// keys of that lease.
type BulkDelete struct {
	// Rev is the revision of the first key's deletion. The other keys follow in key order, with consecutive
	// sub-revisions.
	Rev Revision
	// Keys is the number of deleted keys. KeyBytes is the sum of len(key) over these keys.
	Keys, KeyBytes int64
	Lease          int64
	First, Last    []byte
}

// Span returns the key range from d.First to d.Last, inclusive.
func (d *BulkDelete) Span() Span { return Span{d.First, append(bytes.Clone(d.Last), 0)} }

func (d *BulkDelete) spans(key []byte) bool {
	return bytes.Compare(d.First, key) <= 0 && bytes.Compare(key, d.Last) <= 0
}

// Deletes reports whether d deletes the given version of key. h is the metadata of that version.
func (d *BulkDelete) Deletes(key []byte, h Head) bool {
	return h.Mod < d.Rev.Main && (d.Lease == 0 || d.Lease == h.Lease) && d.spans(key)
}

// Touches reports whether d might delete a key in span.
func (d *BulkDelete) Touches(span Span) bool {
	return bytes.Compare(span.Key, d.Last) <= 0 && (span.End == nil || bytes.Compare(d.First, span.End) < 0)
}

// versionBytes returns the total size of d's tombstones, including their rows in the revision index.
func (d *BulkDelete) versionBytes() int64 { return d.Keys*versionBytes(nil, 0) + 2*d.KeyBytes }

// check returns an error if d is invalid.
func (d *BulkDelete) check() error {
	if d.Keys <= 0 || d.KeyBytes < 0 || len(d.First) == 0 || bytes.Compare(d.First, d.Last) > 0 || d.Rev.Sub+d.Keys-1 > maxSub {
		return fmt.Errorf("the bulk delete at revision %d.%d has an invalid size or key range: %d keys from %q to %q",
			d.Rev.Main, d.Rev.Sub, d.Keys, d.First, d.Last)
	}
	return nil
}

// bulkDelete is a pending BulkDelete: some of its tombstones are not written yet.
type bulkDelete struct {
	BulkDelete
	// The fields below record the progress. To write them, hold both Store.scrubMu and Store.commitMu. To read
	// them, hold either lock.
	written      int64  // number of tombstones written so far
	writtenBytes int64  // total size of the keys whose tombstones are written
	lastKey      []byte // the last key processed so far
}

// bulkDeletes holds the pending BulkDeletes of a store, in revision order.
type bulkDeletes []*bulkDelete

// deletes reports whether any bulk delete up to maxRev removes the key's version with revision modRev. getLease returns
// that version's lease, and is called only if needed.
func (bd bulkDeletes) deletes(key []byte, modRev, maxRev int64, getLease func() (int64, error)) (bool, error) {
	h := Head{Mod: modRev}
	known := false
	for _, d := range bd {
		if d.Rev.Main > maxRev {
			break
		}
		if d.Lease != 0 && d.Rev.Main > modRev && !known {
			var err error
			if h.Lease, err = getLease(); err != nil {
				return false, err
			}
			known = true
		}
		if d.Deletes(key, h) {
			return true, nil
		}
	}
	return false, nil
}

// deletesHead reports whether any bulk delete up to maxRev removes the given version of a key.
func (bd bulkDeletes) deletesHead(key []byte, h Head, maxRev int64) bool {
	return bd.deletedAt(key, h, maxRev) != 0
}

// deletedAt returns the revision of the first bulk delete that removes the given version of a key. It ignores bulk
// deletes after maxRev, and returns 0 if it finds none.
func (bd bulkDeletes) deletedAt(key []byte, h Head, maxRev int64) int64 {
	for _, d := range bd {
		if d.Rev.Main > maxRev {
			break
		}
		if d.Deletes(key, h) {
			return d.Rev.Main
		}
	}
	return 0
}

// mayUseRow reports whether a bulk delete may need the row (lease, key) of the lease index. A bulk delete that revokes
// a lease finds its keys through these rows.
func (bd bulkDeletes) mayUseRow(lease int64, key []byte) bool {
	return slices.ContainsFunc(bd, func(d *bulkDelete) bool { return d.Lease == lease && d.spans(key) })
}

// needsLeaseRow reports whether key must stay in the lease index, because a bulk delete is working through the lease's
// keys and has not reached this key yet.
//
// REQUIRES: Store.commitMu is held.
func (bd bulkDeletes) needsLeaseRow(lease int64, key []byte) bool {
	return slices.ContainsFunc(bd, func(d *bulkDelete) bool {
		return d.Lease == lease && d.spans(key) && bytes.Compare(key, d.lastKey) > 0
	})
}

// mayDetach reports whether the row (lease, key) of the lease index may be stale, because a pending bulk delete may
// have deleted the key.
func (bd bulkDeletes) mayDetach(lease int64, key []byte) bool {
	return slices.ContainsFunc(bd, func(d *bulkDelete) bool { return (d.Lease == 0 || d.Lease == lease) && d.spans(key) })
}

// overlapping returns the BulkDeletes that might delete keys within span. It ignores BulkDeletes after maxRev.
func (bd bulkDeletes) overlapping(span Span, maxRev int64) (matches bulkDeletes) {
	for _, d := range bd {
		if d.Rev.Main <= maxRev && d.Touches(span) {
			matches = append(matches, d)
		}
	}
	return matches
}

// before returns the BulkDeletes whose main revision is less than rev.
func (bd bulkDeletes) before(rev int64) bulkDeletes {
	n := 0
	for n < len(bd) && bd[n].Rev.Main < rev {
		n++
	}
	return bd[:n]
}

// pending returns the BulkDeletes whose tombstones are not all written yet. The list is immutable.
func (s *Store) pending() bulkDeletes {
	if l := s.bulk.Load(); l != nil {
		return *l
	}
	return nil
}

// view returns a new iterator and the pending bulk deletes. The iterator may still return keys that these bulk deletes
// have removed, so the caller must skip such keys.
func (s *Store) view(opts *engine.IterOptions) (*engine.Iterator, bulkDeletes, error) {
	for {
		ingestsAtStart := s.ingestCount.Load()
		// Load the list of pending bulk deletes before opening the iterator. A bulk delete stays in this list until its
		// tombstones are written, so the reader finds either the list entry or the tombstones. A bulk delete that
		// starts later is above the read's revision, and does not matter.
		pending := s.pending()
		if s.beforeViewHook != nil {
			s.beforeViewHook()
		}
		it, err := s.db.NewIter(opts)
		if err != nil || s.ingestCount.Load() == ingestsAtStart {
			return it, pending, err
		}
		// A raft snapshot replaced the state meanwhile, so the list of bulk deletes may be outdated. Try again.
		if err := it.Close(); err != nil {
			return nil, nil, err
		}
	}
}

// addIngestedBulk adds a snapshot's BulkDeletes to the pending list, before the snapshot's rows are ingested.
func (s *Store) addIngestedBulk(more bulkDeletes) {
	s.noteBulk(more...)
	l := append(slices.Clone(s.pending()), more...)
	slices.SortFunc(l, func(a, b *bulkDelete) int { return a.Rev.Compare(b.Rev) })
	s.setPending(slices.CompactFunc(l, func(a, b *bulkDelete) bool { return a.Rev == b.Rev }))
}

func (s *Store) setPending(bd bulkDeletes) {
	s.bulk.Store(&bd)
	n := int64(0)
	for _, d := range bd {
		n += d.Keys - d.written
	}
	s.missingTombstones.Store(n)
}

// LastBulk returns an upper bound on the revisions of the store's BulkDeletes, pending or finished.
func (s *Store) LastBulk() int64 { return s.lastBulk.Load() }

// noteBulk raises s.lastBulk to the highest revision in l. Only Open and the applying goroutine call it.
func (s *Store) noteBulk(l ...*bulkDelete) {
	for _, d := range l {
		s.lastBulk.Store(max(s.lastBulk.Load(), d.Rev.Main))
	}
}

// MissingTombstones returns the number of deleted keys whose tombstones are not written yet.
func (s *Store) MissingTombstones() int64 { return s.missingTombstones.Load() }

// addBulk adds a BulkDelete to a batch.
func (b *Batch) addBulk(r *wire.Reader) error {
	d := &bulkDelete{BulkDelete: BulkDelete{
		Rev: Revision{b.main, r.Int()}, Keys: r.Int(), KeyBytes: r.Int(), Lease: r.Int(),
		First: bytes.Clone(r.Bytes()), Last: bytes.Clone(r.Bytes()),
	}}
	if r.Err() != nil {
		return r.Err()
	}
	if err := errors.Join(b.checkRevision(d.Rev), d.check()); err != nil {
		return err
	}
	b.nextSub = d.Rev.Sub + d.Keys
	b.next.Written += d.versionBytes()
	b.deletes += d.Keys
	b.bulk = append(b.bulk, d)
	// Update [Store.LastBulk] before the batch is committed, so that LastBulk is never below the revision of a
	// committed bulk delete.
	b.store.noteBulk(d)
	b.out.Bulk = append(b.out.Bulk, d.BulkDelete)
	return b.pb.Set(b.store.group.bulkKey(nil, d.Rev), d.encode(), nil)
}

// encode serializes d for storage in Pebble. The encoding is part of the file format, and should not be changed.
func (d *bulkDelete) encode() []byte {
	e := Effects{}
	for _, v := range []int64{d.Keys, d.KeyBytes, d.Lease} {
		e.num(v)
	}
	e.bytes(d.First)
	e.bytes(d.Last)
	e.num(d.written)
	e.num(d.writtenBytes)
	e.bytes(d.lastKey)
	return e.buf
}

func (g GroupID) bulkKey(dst []byte, rev Revision) []byte {
	dst = binary.BigEndian.AppendUint64(g.table(dst, tableBulk), uint64(rev.Main))
	return engine.AppendPrefix(binary.BigEndian.AppendUint32(dst, uint32(rev.Sub)))
}

func decodeBulk(key, row []byte) (*bulkDelete, error) {
	if len(key) != revsPrefixLen+1 {
		return nil, fmt.Errorf("mvcc: malformed bulk delete row: %x", key)
	}
	rev, err := splitRevsKey(key)
	if err != nil {
		return nil, err
	}
	r := wire.NewReader(row)
	d := &bulkDelete{
		BulkDelete: BulkDelete{
			Rev: rev, Keys: r.Int(), KeyBytes: r.Int(), Lease: r.Int(),
			First: bytes.Clone(r.Bytes()), Last: bytes.Clone(r.Bytes()),
		},
		written: r.Int(), writtenBytes: r.Int(), lastKey: bytes.Clone(r.Bytes()),
	}
	if err := errors.Join(r.Finish(), d.check()); err != nil {
		return nil, fmt.Errorf("mvcc: a bulk delete record is malformed (key %x, value %x): %w", key, row, err)
	}
	return d, nil
}

// viewBulk returns the BulkDeletes that are pending in the iterator's view.
func (s *Store) viewBulk(it *engine.Iterator) (bd bulkDeletes, err error) {
	lower, upper := s.group.bounds(tableBulk)
	rows, err := it.Clone(engine.CloneOptions{IterOptions: &engine.IterOptions{LowerBound: lower, UpperBound: upper}})
	if err != nil {
		return nil, fmt.Errorf("mvcc: %w", err)
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	for ok := rows.First(); ok; ok = rows.Next() {
		row, err := rows.ValueAndErr()
		if err != nil {
			return nil, fmt.Errorf("mvcc: %w", err)
		}
		d, err := decodeBulk(rows.Key(), row)
		if err != nil {
			return nil, err
		}
		bd = append(bd, d)
	}
	return bd, rows.Error()
}

// loadBulk loads the pending BulkDeletes from their rows.
func (s *Store) loadBulk() error {
	lower, upper := s.group.bounds(tableBulk)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: %w", err)
	}
	l, err := s.viewBulk(it)
	if err = errors.Join(err, it.Close()); err == nil {
		s.noteBulk(l...)
		s.setPending(l)
	}
	return err
}
