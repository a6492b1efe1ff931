package mvcc

import (
	"bytes"
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// View reads several stores at one revision, in order to write a snapshot file. The stores must share one database.
//
// A View can be read many times, by one goroutine at a time. While a View is open, Pebble cannot delete the files that
// the View reads. For memtables, see [engine.NewFileIter].
type View struct {
	walk walk
	// core is an iterator over the core group's store, which is walk.stores[0].
	core *engine.Iterator
	// Revision is the view's revision. Invariant: Scrubbed <= Compacted <= Revision.
	Revision int64
	// Compacted is the compacted revision, or 0.
	Compacted int64
	// Scrubbed is the revision up to which Scrub has deleted the compacted versions, or 0.
	Scrubbed int64
	// Lender, if set, decides how far Versions reads ahead beyond 3 MiB. Otherwise it uses up to 96 MiB.
	Lender  Lender
	applied Applied
}

// NewView pins a view of the stores at rev, or returns ErrCompacted. It may wait for Pebble to flush the memtables.
// compactedRev must return the current compacted revision.
//
// REQUIRES: stores[0] is core's store, and every change up to rev is applied.
func NewView(ctx context.Context, stores []*Store, rev int64, compactedRev func() int64) (*View, error) {
	its, err := openConsistentIters(ctx, stores, rev)
	if err != nil {
		return nil, err
	}
	v := &View{Revision: rev, core: its[0], walk: walk{ctx: ctx}}
	for _, it := range its[1:] {
		defer func() { _ = it.Close() }()
	}
	if err := v.open(stores, its, compactedRev); err != nil {
		v.Close()
		return nil, err
	}
	return v, nil
}

// openConsistentIters finishes the bulk deletes up to rev, and returns an iterator over each store's rows. All the
// iterators see the same state.
func openConsistentIters(ctx context.Context, stores []*Store, rev int64) ([]*engine.Iterator, error) {
	for {
		replaced := IngestCount(stores)
		ranges := make([]engine.Range, len(stores))
		for i, s := range stores {
			if err := s.FinishDeletes(ctx, rev); err != nil {
				return nil, err
			}
			ranges[i].Lower, ranges[i].Upper = s.group.span()
		}
		its, err := engine.NewFileIters(ctx, stores[0].db, ranges)
		if err != nil {
			return nil, fmt.Errorf("mvcc: cannot open a read view of the store: %w", err)
		}
		if IngestCount(stores) == replaced {
			return its, nil
		}
		// A raft snapshot has replaced a store in the meantime, and may have brought unfinished bulk deletes. Start
		// over, to write their tombstones and open new iterators.
		for _, it := range its {
			if err := it.Close(); err != nil {
				return nil, fmt.Errorf("mvcc: cannot close an outdated read view: %w", err)
			}
		}
	}
}

func (v *View) open(stores []*Store, its []*engine.Iterator, compactedRev func() int64) (err error) {
	for i, s := range stores {
		revs, err := its[i].Clone(engine.CloneOptions{IterOptions: &engine.IterOptions{
			LowerBound: s.group.revsKey(nil, Revision{}),
			UpperBound: s.group.revsKey(nil, Revision{Main: v.Revision + 1}),
		}})
		if err != nil {
			return fmt.Errorf("mvcc: cannot open an iterator for a read view: %w", err)
		}
		v.walk.stores = append(v.walk.stores, storeWalk{store: s, revs: revs, number: i})
		scrubbed, err := viewRevision(its[i], s.group.metaKey(metaScrubbed))
		if err != nil {
			return err
		}
		if i == 0 || scrubbed < v.Scrubbed {
			v.Scrubbed = scrubbed
		}
		// NB: read the compacted revision after opening the iterators. In the opposite order, a compaction between the
		// two steps could delete versions, and the view would not notice.
		v.Compacted = max(v.Compacted, s.Compacted(), scrubbed)
	}
	if v.Compacted = max(v.Compacted, compactedRev()); v.Compacted > v.Revision {
		return ErrCompacted
	}
	v.applied, err = stores[0].viewApplied(v.core)
	return err
}

// Applied returns how far core had applied its log when the view was opened, regardless of the view's revision.
func (v *View) Applied() Applied { return v.applied }

// ConfState returns the core group's raft configuration, or nil if there is none.
func (v *View) ConfState() ([]byte, error) {
	return viewRow(v.core, v.walk.stores[0].store.group.metaKey(metaConfState))
}

// Versions calls fn for every version, in revision order. It reads ahead in batches.
func (v *View) Versions(ctx context.Context, fn func(*Version) error) error {
	v.walk.rewind()
	return eachVersion(ctx, &v.walk, v.Lender, fn)
}

// VersionsByKey calls fn for every version. It visits each store's keys in order, and each key's versions newest first.
// It is faster than [View.Versions].
func (v *View) VersionsByKey(ctx context.Context, fn func(row *Version, isNewest bool) error) error {
	var row Version
	return v.eachByKey(ctx, func(data *engine.Iterator, _ *Outline, isNewest bool, _ *headRow) error {
		if err := row.read(data); err != nil {
			return err
		}
		return fn(&row, isNewest)
	})
}

// Outline describes a version without its value. Key is valid only until the next version is read.
type Outline struct {
	Rev Revision
	Key []byte
	// Bytes is the size of the value, plus those of the create revision, version and lease as varints. It is 0 for a
	// tombstone.
	Bytes int
	// Lease is set only in the newest version of a key.
	Lease int64
}

// Outlines is like [View.VersionsByKey], but reads a large value only if its lease is needed and no head row has it.
func (v *View) Outlines(ctx context.Context, fn func(*Outline)) error {
	var row Version
	return v.eachByKey(ctx, func(data *engine.Iterator, o *Outline, isNewest bool, head *headRow) error {
		value := data.LazyValue()
		o.Bytes = value.Len()
		switch {
		case !isNewest || o.Bytes == 0:
		case head.describes(o.Rev):
			o.Lease = head.Lease
		default:
			if err := row.read(data); err != nil {
				return err
			}
			o.Lease = row.Head.Lease
		}
		fn(o)
		return nil
	})
}

// eachByKey calls fn with an iterator at each version. It sets only the outline's revision and key. head is the last head
// row that the iterator has passed.
func (v *View) eachByKey(ctx context.Context, fn func(data *engine.Iterator, o *Outline, isNewest bool, head *headRow) error) error {
	w := &v.walk
	var o Outline
	var head headRow
	steps := 0
	for i := range w.stores {
		data, err := w.dataOf(&w.stores[i])
		if err != nil {
			return err
		}
		last := []byte(nil)
		hasLast := false
		for ok := data.First(); ok; ok = data.Next() {
			if steps++; steps%stepsPerCheck == 0 {
				if err := ctx.Err(); err != nil {
					return err
				}
			}
			if isHeadRow(data.Key()) {
				if err := head.read(data); err != nil {
					return err
				}
				continue
			}
			key, rev, err := splitDataKey(data.Key())
			if err != nil {
				return err
			}
			if rev.Main > v.Revision {
				continue
			}
			newest := !hasLast || !bytes.Equal(last, key)
			last = append(last[:0], key...)
			hasLast = true
			o = Outline{Rev: rev, Key: key}
			if err := fn(data, &o, newest, &head); err != nil {
				return err
			}
		}
		if err := data.Error(); err != nil {
			return fmt.Errorf("mvcc: cannot iterate over the versions of keys: %w", err)
		}
	}
	return nil
}

// Leases calls fn for every lease, in ID order. Leases have no revisions, so fn may see changes made after v.Revision.
func (v *View) Leases(fn func(id, ttl, remaining int64)) error {
	return CoreGroup.readLeases(v.each, fn)
}

// Members is like Store.Members, but reads from the view.
func (v *View) Members(fn func(id uint64, row []byte)) error {
	return CoreGroup.readMembers(v.each, fn)
}

func (v *View) each(lower, upper []byte, fn func(key, row []byte) error) error {
	for ok := v.core.SeekGE(lower); ok && engine.Compare(v.core.Key(), upper) < 0; ok = v.core.Next() {
		row, err := v.core.ValueAndErr()
		if err == nil {
			err = fn(v.core.Key(), row)
		}
		if err != nil {
			return fmt.Errorf("mvcc: cannot read stored rows: %w", err)
		}
	}
	return v.core.Error()
}

// Close releases the view.
func (v *View) Close() {
	v.walk.close()
	_ = v.core.Close()
}
