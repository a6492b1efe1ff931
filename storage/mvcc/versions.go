package mvcc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Version is one stored version of a key. Key and Value are valid only until the next version is read.
type Version struct {
	Rev        Revision
	Key, Value []byte
	Head       Head
	// Tombstone is set for a deletion, which has no value and no metadata ([Head]).
	Tombstone bool
}

// set decodes a stored version into v. An empty rec is a tombstone.
func (v *Version) set(rev Revision, key, rec []byte) (err error) {
	*v = Version{Rev: rev, Key: key, Tombstone: len(rec) == 0}
	if !v.Tombstone {
		v.Head, v.Value, err = splitRecord(rec, rev.Main)
	}
	return err
}

// read decodes the iterator's current row of [tableData] into v.
func (v *Version) read(it *engine.Iterator) error {
	key, rev, err := splitDataKey(it.Key())
	if err != nil {
		return err
	}
	rec, err := it.ValueAndErr()
	if err != nil {
		return fmt.Errorf("mvcc: cannot read a version of a key: %w", err)
	}
	return v.set(rev, key, rec)
}

// DecodeVersion decodes the arguments of [Keeper.Keep] into a Version. The result shares memory with the arguments.
func DecodeVersion(rev Revision, key, record []byte) (v Version, err error) {
	err = v.set(rev, key, record)
	return v, err
}

// Versions calls fn for every version in span that is on disk, whether compacted or not. It visits the keys in order,
// and each key's versions newest first. fn must not retain its argument. The optional filter can skip a version before
// its value is read.
//
// Bulk deletes up to revision upTo are finished first, so that fn sees their tombstones. If a bulk delete finds that
// this replica has diverged, the error is [ErrBulkDiffers]. The caller can safely retry after that error.
func (s *Store) Versions(
	ctx context.Context, span Span, upTo int64, filter func(key []byte, rev Revision) (bool, error), fn func(*Version) error,
) error {
	return s.versionsIn(ctx, func(opts *engine.IterOptions) (*engine.Iterator, error) {
		return s.viewWithTombstones(ctx, opts, span, upTo)
	}, span, filter, fn)
}

// ErrTombstonesPending means that a [BulkDelete] has not yet written the tombstones of all the keys that it deleted.
var ErrTombstonesPending = errors.New("mvcc: cannot read key versions until a bulk delete has written its tombstones")

// VersionsIn is like [Store.Versions], but reads from db, which is the store's database or a copy of it.
//
// Each [BulkDelete] at or below revision upTo must have written all its tombstones in span. Otherwise VersionsIn
// returns ErrTombstonesPending without calling fn.
func (s *Store) VersionsIn(ctx context.Context, db *engine.DB, span Span, upTo int64, fn func(*Version) error) error {
	return s.versionsIn(ctx, func(opts *engine.IterOptions) (*engine.Iterator, error) {
		it, err := db.NewIter(opts)
		if err != nil {
			return nil, err
		}
		missing, err := s.viewBulk(it)
		if err == nil && len(missing.overlapping(span, upTo)) > 0 {
			err = ErrTombstonesPending
		}
		if err != nil {
			return nil, errors.Join(err, it.Close())
		}
		return it, nil
	}, span, nil, fn)
}

// iterOpener opens an iterator.
type iterOpener func(*engine.IterOptions) (*engine.Iterator, error)

func (s *Store) versionsIn(
	ctx context.Context, rows iterOpener, span Span,
	filter func(key []byte, rev Revision) (bool, error), fn func(*Version) error,
) error {
	return s.eachRow(ctx, rows, span, func(it *engine.Iterator) (bool, error) {
		user, rev, err := splitDataKey(it.Key())
		if err != nil {
			return false, err
		}
		if filter != nil {
			if ok, err := filter(user, rev); err != nil || !ok {
				return err == nil && it.Next(), err
			}
		}
		rec, err := it.ValueAndErr()
		if err != nil {
			return false, err
		}
		var v Version
		if err := v.set(rev, user, rec); err != nil {
			return false, err
		}
		if err := fn(&v); err != nil {
			return false, err
		}
		return it.Next(), nil
	})
}

// Skim visits the stored keys in span in order, and lets fn skip ahead: the scan continues at the key that fn returns.
// The key passed to fn is valid only during that call.
func (s *Store) Skim(ctx context.Context, span Span, fn func(key []byte) (from []byte)) error {
	return s.eachRow(ctx, s.db.NewIter, span, func(it *engine.Iterator) (bool, error) {
		user, _, err := splitDataKey(it.Key())
		if err != nil {
			return false, err
		}
		return it.SeekGE(s.group.dataPrefix(nil, fn(user))), nil
	})
}

// eachRow starts at the first version in span, and calls the step function until that function returns false. The step
// function must advance the iterator.
func (s *Store) eachRow(
	ctx context.Context, rows iterOpener, span Span, step func(*engine.Iterator) (more bool, err error),
) (err error) {
	if span.Empty() {
		return nil
	}
	lower, upper := s.group.dataBounds(span)
	it, err := rows(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: cannot read the stored versions of keys: %w", err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	steps := 0
	for ok := it.First(); ok && err == nil; {
		if steps++; steps%stepsPerCheck == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		if isHeadRow(it.Key()) {
			ok = it.Next()
		} else {
			ok, err = step(it)
		}
	}
	return errors.Join(err, it.Error())
}

// viewWithTombstones opens an iterator that sees a tombstone for each deletion in span up to revision upTo. If a bulk
// delete has yet to write some of these tombstones, viewWithTombstones writes them first.
func (s *Store) viewWithTombstones(ctx context.Context, opts *engine.IterOptions, span Span, upTo int64) (*engine.Iterator, error) {
	for {
		// NB: check again after each call to FinishDeletes, because a raft snapshot can bring more unfinished bulk
		// deletes at any time.
		it, pending, err := s.view(opts)
		if err != nil || len(pending.overlapping(span, upTo)) == 0 {
			return it, err
		}
		if err := it.Close(); err != nil {
			return nil, err
		}
		if err := s.FinishDeletes(ctx, upTo); err != nil {
			return nil, err
		}
	}
}

// History calls fn for every stored version of a key, oldest first, including compacted ones that are not deleted yet.
// The Version is valid only during the call.
func (s *Store) History(ctx context.Context, key []byte, fn func(*Version) error) error {
	if len(key) == 0 {
		return nil
	}
	lower := s.group.dataPrefix(nil, key)
	it, bulk, err := s.view(&engine.IterOptions{LowerBound: lower, UpperBound: engine.AppendPrefix(slices.Clip(lower))})
	if err != nil {
		return fmt.Errorf("mvcc: cannot read the versions of a key: %w", err)
	}
	defer func() { _ = it.Close() }()
	k := keyVersions{key: key, from: 1, bulk: bulk}
	emitVersion := func(v Version) error { return fn(&v) }
	for ok := it.Last(); ok && !isHeadRow(it.Key()); ok = it.Prev() {
		if err := ctx.Err(); err != nil {
			return err
		}
		var row Version
		if err := row.read(it); err != nil {
			return fmt.Errorf("key %q: %w", key, err)
		}
		if !bytes.Equal(row.Key, key) {
			continue
		}
		if err := k.emit(&row, emitVersion); err != nil {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: cannot read the versions of a key: %w", err)
	}
	return k.maybeEmitTombstone(maxRevision, emitVersion)
}

// keyVersions follows the stored versions of one key, oldest first. It adds tombstones for pending bulk deletes,
// because the real tombstones might not be written yet. The added tombstones have no sub-revision.
type keyVersions struct {
	key []byte
	// from is the lowest revision for which to add a tombstone. Invariant: from >= 1.
	from int64
	// bulk holds the pending bulk deletes that may cover the key.
	bulk bulkDeletes
	// last is the metadata of the previous version. It is nil before the first version, after a tombstone, and if there
	// are no pending bulk deletes.
	last *Head
}

// emit passes the key's next version to fn. If a bulk delete removed the previous version, fn first gets a tombstone.
//
// NB: fn takes a copy, so that Changes does not allocate a Version.
func (k *keyVersions) emit(v *Version, fn func(Version) error) error {
	if err := k.maybeEmitTombstone(v.Rev.Main-1, fn); err != nil {
		return err
	}
	k.setLast(v)
	return fn(*v)
}

// setLast records v as the previous version.
func (k *keyVersions) setLast(v *Version) {
	k.last = nil
	if len(k.bulk) > 0 && !v.Tombstone {
		k.last = &Head{Mod: v.Head.Mod, Lease: v.Head.Lease}
	}
}

// maybeEmitTombstone passes a tombstone to fn if a bulk delete removed the previous version at a revision in
// [k.from, upTo].
func (k *keyVersions) maybeEmitTombstone(upTo int64, fn func(Version) error) error {
	if k.last == nil {
		return nil
	}
	if main := k.bulk.deletedAt(k.key, *k.last, upTo); main >= k.from {
		return fn(Version{Rev: Revision{Main: main}, Key: k.key, Tombstone: true})
	}
	return nil
}

// KeyRevision identifies one version of a key. It also holds the revision of the key's next version.
type KeyRevision struct {
	Key []byte
	Rev Revision
	// Newer is the revision of the key's next version, or 0 if that is unknown.
	Newer int64
}

// FillNewer looks up KeyRevision.Newer for each element that lacks it.
func (s *Store) FillNewer(all []KeyRevision) error {
	lower, upper := s.group.bounds(tableData)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: cannot look up newer versions of keys: %w", err)
	}
	defer func() { _ = it.Close() }()
	var seek []byte
	for i := range all {
		v := &all[i]
		if v.Newer > 0 {
			continue
		}
		seek = s.group.dataKey(seek[:0], v.Key, v.Rev)
		if !it.SeekLT(seek) || isHeadRow(it.Key()) {
			if err := it.Error(); err != nil {
				return fmt.Errorf("mvcc: cannot look up the next version of a key: %w", err)
			}
			continue
		}
		key, rev, err := splitDataKey(it.Key())
		if err != nil {
			return err
		}
		if bytes.Equal(key, v.Key) {
			v.Newer = rev.Main
		}
	}
	return nil
}

// FirstKey returns the least key in span that has a stored version, or nil. The version may be a tombstone.
func (s *Store) FirstKey(ctx context.Context, span Span) (first []byte, err error) {
	err = s.eachRow(ctx, s.db.NewIter, span, func(it *engine.Iterator) (bool, error) {
		key, _, err := splitDataKey(it.Key())
		first = bytes.Clone(key)
		return false, err
	})
	return first, err
}

// EachSize calls fn for each stored version up to revision upTo, with its share of [Store.Bytes]. It reads no values.
func (s *Store) EachSize(ctx context.Context, upTo int64, fn func(key []byte, bytes int64)) error {
	return s.eachRow(ctx, s.db.NewIter, Span{}, func(it *engine.Iterator) (bool, error) {
		key, rev, err := splitDataKey(it.Key())
		if value := it.LazyValue(); err == nil && rev.Main <= upTo {
			fn(key, versionBytes(key, value.Len()))
		}
		return it.Next(), err
	})
}

// ApproximateBytes returns about how much a new version adds to [Store.Bytes].
func ApproximateBytes(key, value []byte) int64 { return versionBytes(key, len(value)) }
