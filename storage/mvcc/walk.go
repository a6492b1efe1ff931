package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// walk iterates over the merged revision indexes of one or more stores, in revision order. It holds a read view of each
// store. It must be closed, and is not safe for concurrent use.
type walk struct {
	ctx    context.Context
	stores []storeWalk
	// cur is the store that holds the current change. It is nil at the start and at the end of the walk.
	cur *storeWalk
	rev Revision
	// key is the user key that was changed at revision rev. It is valid until the walk advances.
	key []byte
	err error

	// steps is the number of visited revisions. It determines when ctx is checked.
	steps   int
	seekBuf []byte
	// beforeRead may be nil.
	beforeRead BeforeRead
}

// storeWalk iterates over the changes of one store, in revision order.
type storeWalk struct {
	store *Store
	revs  *engine.Iterator
	// data iterates over the stored versions of keys. It is opened on first use, and shares the read view of
	// storeWalk.revs.
	data *engine.Iterator
	// sortKey is the encoded revision of this storeWalk's current change. It is nil once no changes remain.
	sortKey []byte
	// number is the index of this storeWalk in walk.stores.
	number int
	// bulk is the list of the store's bulk deletes that were unfinished when the walk began.
	bulk bulkDeletes
	// skipper, if set, moves revs past the changes of other directories.
	skipper *skipper
	// keys is set if this storeWalk reads an unfinished [BulkDelete] instead of the revision index. It yields the
	// deleted keys that have no tombstone yet.
	keys *bulkKeys
	sub  int64
}

// newWalk returns an iterator over the changes in the main revisions [from, to]. The key span is only a hint: the
// iterator returns all changes to keys in the span, and may return changes to other keys.
//
// After newWalk returns, the caller must check that these revisions are not compacted.
func newWalk(ctx context.Context, stores []*Store, span Span, from, to int64) (*walk, error) {
	w := &walk{ctx: ctx, stores: make([]storeWalk, 0, len(stores))}
	dir := span.directory()
	for _, s := range stores {
		applied := s.Revision() // NB: read this before the view is opened, so that the view has these revisions.
		it, pending, err := s.view(&engine.IterOptions{
			LowerBound: s.group.revsKey(nil, Revision{Main: from}),
			UpperBound: s.group.revsKey(nil, Revision{Main: to + 1}),
		})
		if err != nil {
			w.close()
			return nil, fmt.Errorf("mvcc: cannot read changes: %w", err)
		}
		w.stores = append(w.stores, storeWalk{store: s, revs: it, number: len(w.stores)})
		hasBulk := slices.ContainsFunc(pending, func(d *bulkDelete) bool { return from <= d.Rev.Main && d.Rev.Main <= to })
		// NB: an iterator whose bounds are crossed must not seek.
		if len(dir) > 0 && from <= to && !hasBulk {
			w.stores[len(w.stores)-1].skipper = &skipper{
				store: s, revs: it, directoryHash: xxhash.Sum64(dir), runEnd: Revision{Main: max(from, 0)}, limit: Revision{Main: min(to, applied) + 1},
			}
		}
		if len(pending) > 0 {
			if err := w.addBulk(len(w.stores)-1, span, from, to); err != nil {
				w.close()
				return nil, err
			}
		}
	}
	return w, nil
}

// addBulk adds the pending bulk deletes of w.stores[i] to the walk. A bulk delete is pending until all its tombstones
// are written. Only deletions of keys in span, at revisions in [from, to], are added.
func (w *walk) addBulk(i int, span Span, from, to int64) error {
	s := w.stores[i].store
	view, err := s.viewBulk(w.stores[i].revs)
	if err != nil {
		return err
	}
	w.stores[i].bulk = view
	for _, d := range view {
		if d.Rev.Main < from || d.Rev.Main > to {
			continue
		}
		rest := d.remainingSpan().intersect(span)
		if rest.Empty() {
			continue
		}
		keys, err := s.bulkKeysIn(w.ctx, w.stores[i].revs, d, rest, view)
		if err != nil {
			return err
		}
		// NB: the walk computes the sub-revisions of a bulk delete by counting keys. It skips keys outside the span, so
		// the sub-revisions can be too low. Use them only for ordering.
		w.stores = append(w.stores, storeWalk{store: s, number: len(w.stores), keys: keys, sub: d.Rev.Sub + d.written - 1})
	}
	return nil
}

// next advances the walk to the next change. It returns false at the end or on an error, which it stores in w.err.
func (w *walk) next() bool {
	if w.steps++; w.steps%stepsPerCheck == 0 {
		runtime.Gosched() // Long iterations are not urgent, so let other goroutines run.
		if w.err = w.ctx.Err(); w.err != nil {
			return false
		}
	}
	if w.cur != nil {
		w.move(w.cur, (*engine.Iterator).Next)
	} else {
		for i := range w.stores {
			w.move(&w.stores[i], (*engine.Iterator).First)
		}
	}
	w.cur = nil
	for i := range w.stores {
		s := &w.stores[i]
		if s.sortKey != nil && (w.cur == nil || bytes.Compare(s.sortKey, w.cur.sortKey) < 0) {
			w.cur = s
		}
	}
	if w.cur == nil || w.err != nil {
		return false
	}
	if k := w.cur.keys; k != nil {
		w.rev = Revision{k.d.Rev.Main, w.cur.sub}
		w.key = k.key
		return true
	}
	if w.rev, w.err = splitRevsKey(w.cur.revs.Key()); w.err != nil {
		return false
	}
	if w.key, w.err = w.cur.revs.ValueAndErr(); w.err != nil {
		w.err = fmt.Errorf("mvcc: cannot read an entry of the revision index: %w", w.err)
	}
	return w.err == nil
}

// move calls seek to reposition the iterator of s, and updates s.sortKey.
func (w *walk) move(s *storeWalk, seek func(*engine.Iterator) bool) {
	if s.keys != nil {
		w.moveBulk(s)
		return
	}
	var ok bool
	var err error
	if s.skipper != nil {
		ok, err = s.skipper.next(w.ctx)
	} else {
		ok = seek(s.revs)
	}
	switch s.sortKey = nil; {
	case err != nil:
		w.err = err
	case ok:
		s.sortKey = s.revs.Key()[tablePrefixLen:]
	case s.revs.Error() != nil:
		w.err = fmt.Errorf("mvcc: cannot read changes: %w", s.revs.Error())
	}
}

func (w *walk) moveBulk(s *storeWalk) {
	s.sub++
	if s.keys.next() {
		s.sortKey = s.store.group.revsKey(nil, Revision{s.keys.d.Rev.Main, s.sub})[tablePrefixLen:]
		return
	}
	s.sortKey = nil
	if s.keys.err != nil {
		w.err = s.keys.err
	}
}

// rewind restarts the iteration at the first change.
//
// REQUIRES: the walk has no key span.
func (w *walk) rewind() {
	w.cur = nil
	w.err = nil
}

func (w *walk) dataOf(s *storeWalk) (*engine.Iterator, error) {
	if s.data == nil {
		data, err := s.store.cloneForData(s.revs)
		if err != nil {
			return nil, err
		}
		s.data = data
	}
	return s.data, nil
}

// read decodes the current change into v, which is valid until the next call on w.
func (w *walk) read(v *Version) error {
	rec, err := w.record()
	if err != nil {
		return err
	}
	return v.set(w.rev, w.key, rec)
}

// clone returns a walk over the same read views, for another goroutine.
//
// REQUIRES: the walk has no key span and no pending bulk deletes.
func (w *walk) clone(ctx context.Context) (*walk, error) {
	c := &walk{ctx: ctx}
	for _, s := range w.stores {
		revs, err := s.revs.Clone(engine.CloneOptions{})
		if err != nil {
			c.close()
			return nil, fmt.Errorf("mvcc: cannot open an iterator for a read view: %w", err)
		}
		c.stores = append(c.stores, storeWalk{store: s.store, revs: revs, number: s.number})
	}
	return c, nil
}

// readAt is like read, for a change that another walk has found in w.stores[store]. The walk cannot advance afterwards.
func (w *walk) readAt(store int, key []byte, rev Revision, v *Version) error {
	w.cur = &w.stores[store]
	w.key = key
	w.rev = rev
	return w.read(v)
}

// record returns the value and metadata of the current change, as stored on disk. The result is empty for a deletion,
// and is valid until the next call on w.
func (w *walk) record() ([]byte, error) {
	if w.cur.keys != nil {
		return nil, nil
	}
	data, err := w.dataOf(w.cur)
	if err != nil {
		return nil, err
	}
	w.seekBuf = w.cur.store.group.dataKey(w.seekBuf[:0], w.key, w.rev)
	found := data.SeekPrefixGE(w.seekBuf)
	if found && bytes.Equal(data.Key(), w.seekBuf) {
		if err := w.beforeRead.call(data); err != nil {
			return nil, err
		}
	}
	return recordAt(data, found, w.seekBuf, w.key, w.rev)
}

// live returns true if the current change is a put that is still the newest version of its key at mainRev.
func (w *walk) live(mainRev int64) (bool, error) {
	if w.cur.keys != nil {
		return false, nil
	}
	data, err := w.dataOf(w.cur)
	if err != nil {
		return false, err
	}
	w.seekBuf = w.cur.store.group.dataSeek(w.seekBuf[:0], w.key, mainRev)
	if !data.SeekPrefixGE(w.seekBuf) {
		return false, data.Error()
	}
	_, at, err := splitDataKey(data.Key())
	if err != nil {
		return false, err
	}
	lv := data.LazyValue()
	if at != w.rev || lv.Len() == 0 {
		return false, nil
	}
	deleted, err := w.cur.bulk.deletes(w.key, at.Main, mainRev, func() (int64, error) {
		var v Version
		err := v.read(data)
		return v.Head.Lease, err
	})
	return !deleted, err
}

// close releases the read views. It ignores errors, because they do not affect the data that was read.
func (w *walk) close() {
	for _, s := range w.stores {
		if s.keys != nil {
			_ = s.keys.close()
			continue
		}
		_ = s.revs.Close()
		if s.data != nil {
			_ = s.data.Close()
		}
	}
}

// cloneForData returns an iterator over [tableData]. The new iterator sees the same state of the database as the given
// one.
func (s *Store) cloneForData(it *engine.Iterator) (*engine.Iterator, error) {
	lower, upper := s.group.bounds(tableData)
	data, err := it.Clone(engine.CloneOptions{
		IterOptions: &engine.IterOptions{LowerBound: lower, UpperBound: upper},
	})
	if err != nil {
		return nil, fmt.Errorf("mvcc: %w", err)
	}
	return data, nil
}

// recordAt returns the encoded version of key at exactly rev. The caller must first seek the iterator to rowKey, the
// Pebble key of that version, and set found to the result of that seek.
func recordAt(data *engine.Iterator, found bool, rowKey, key []byte, rev Revision) ([]byte, error) {
	if !found || string(data.Key()) != string(rowKey) {
		if err := data.Error(); err != nil {
			return nil, fmt.Errorf("mvcc: cannot read a version of a key: %w", err)
		}
		return nil, fmt.Errorf("mvcc: the database is damaged: the data for revision %d.%d of key %q is missing", rev.Main, rev.Sub, key)
	}
	rec, err := data.ValueAndErr()
	if err != nil {
		return nil, fmt.Errorf("mvcc: cannot look up a version of a key: %w", err)
	}
	return rec, nil
}
