package mvcc

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Versions calls fn for every stored version of the keys in span, including compacted versions that [Store.Scrub] has
// not deleted yet. Versions visits the keys in order, and each key's versions from newest to oldest. The Version passed
// to fn is valid only during that call.
//
// If filter is not nil, it selects versions before their values are read. An error from filter or fn ends the
// iteration.
//
// A [BulkDelete] writes its tombstones lazily, so Versions first writes any that are missing up to revision upTo. If
// that fails with ErrBulkDiffers, no callback has run, and the caller may retry.
func (s *Store) Versions(
	ctx context.Context, span Span, upTo int64, filter func(key []byte, rev Revision) (bool, error), fn func(*Version) error,
) error {
	return s.versionsIn(ctx, func(opts *engine.IterOptions) (*engine.Iterator, error) {
		return s.viewWithTombstones(ctx, opts, span, upTo)
	}, span, filter, fn)
}

// ErrNoTombstones means that a [BulkDelete] has not yet written the tombstones of all the keys that it deleted.
var ErrNoTombstones = errors.New("mvcc: cannot read key versions until a bulk delete has written its tombstones")

// VersionsIn calls fn for every version of the keys in span. It reads from db, which is the store's database or a copy
// of it.
//
// VersionsIn needs all tombstones in span up to revision upTo, but a [BulkDelete] writes its tombstones in the
// background. If any are still missing from db, VersionsIn returns ErrNoTombstones without calling fn.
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

// Skim iterates over the keys in span that have a stored version, and lets the callback skip ahead. The callback
// receives a key, and returns a seek position. Skim continues with the first key at or after that position.
//
// The key is valid only during the callback.
func (s *Store) Skim(ctx context.Context, span Span, fn func(key []byte) (from []byte)) error {
	return s.eachRow(ctx, s.db.NewIter, span, func(it *engine.Iterator) (bool, error) {
		user, _, err := splitDataKey(it.Key())
		if err != nil {
			return false, err
		}
		return it.SeekGE(s.group.dataPrefix(nil, fn(user))), nil
	})
}

// eachRow positions an iterator on the first version in span. It then calls the step function until that function
// returns false. Each call must advance the iterator.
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

// viewWithTombstones opens a view that contains every tombstone in span, up to revision upTo. If pending bulk
// deletes have not written all of these tombstones yet, viewWithTombstones writes them first.
func (s *Store) viewWithTombstones(ctx context.Context, opts *engine.IterOptions, span Span, upTo int64) (*engine.Iterator, error) {
	for {
		// NB: check again after FinishDeletes. A raft snapshot can make a finished bulk delete pending again.
		it, pending, err := s.view(opts)
		if err != nil || len(pending.in(span, upTo)) == 0 {
			return it, err
		}
		if err := errors.Join(it.Close(), s.FinishDeletes(ctx, upTo)); err != nil {
			return nil, err
		}
	}
}
