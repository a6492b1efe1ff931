package mvcc

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Versions calls fn for every version in span that is still on disk, whether compacted or not. It visits the keys in
// order, and each key's versions newest first. A Version is valid only during the call of fn. The optional filter can
// skip a version before its value is read.
//
// Versions first writes any pending tombstones up to revision upTo, so that fn sees them. If this fails with
// [ErrBulkDiffers], the caller can safely retry.
func (s *Store) Versions(
	ctx context.Context, span Span, upTo int64, filter func(key []byte, rev Revision) (bool, error), fn func(*Version) error,
) error {
	return s.versionsIn(ctx, func(opts *engine.IterOptions) (*engine.Iterator, error) {
		return s.viewWithTombstones(ctx, opts, span, upTo)
	}, span, filter, fn)
}

// ErrNoTombstones means that a [BulkDelete] has not yet written the tombstones of all the keys that it deleted.
var ErrNoTombstones = errors.New("mvcc: cannot read key versions until a bulk delete has written its tombstones")

// VersionsIn is like [Store.Versions], but reads from db, which is the store's database or a copy of it.
//
// The bulk deletes up to revision upTo must have written all their tombstones in span. Otherwise VersionsIn returns
// ErrNoTombstones without calling fn.
func (s *Store) VersionsIn(ctx context.Context, db *engine.DB, span Span, upTo int64, fn func(*Version) error) error {
	return s.versionsIn(ctx, func(opts *engine.IterOptions) (*engine.Iterator, error) {
		it, err := db.NewIter(opts)
		if err != nil {
			return nil, err
		}
		missing, err := s.viewBulk(it)
		if err == nil && len(missing.in(span, upTo)) > 0 {
			err = ErrNoTombstones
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

// eachRow starts at the first version in span, and calls step until it returns false. step must advance the iterator.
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
		ok, err = step(it)
	}
	return errors.Join(err, it.Error())
}

// viewWithTombstones opens an iterator that sees a tombstone for each deletion in span up to revision upTo. Bulk
// deletes write their tombstones in the background, so it first finishes any that are pending.
func (s *Store) viewWithTombstones(ctx context.Context, opts *engine.IterOptions, span Span, upTo int64) (*engine.Iterator, error) {
	for {
		// NB: repeat until no bulk delete is pending. Right after FinishDeletes, a raft snapshot can replace the store
		// with the data of a member that has not written the tombstones yet.
		it, pending, err := s.view(opts)
		if err != nil || len(pending.in(span, upTo)) == 0 {
			return it, err
		}
		if err := errors.Join(it.Close(), s.FinishDeletes(ctx, upTo)); err != nil {
			return nil, err
		}
	}
}
