package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// Changes calls fn for every change in span with a main revision in [from, to], in order, until fn fails. The events
// have no PrevKv. If the interval starts below the compacted revision, Changes returns ErrCompacted without calling fn.
//
// REQUIRES: the store has applied its changes in [from, to].
func (s *Store) Changes(ctx context.Context, span Span, from, to int64, fn func(*mvccpb.Event) error) error {
	if span.Single() {
		return s.changesOfKey(ctx, span.Key, from, to, fn)
	}
	return Changes(ctx, []*Store{s}, span, from, to, fn)
}

// BeforeRead is called with the revision and about the size of a change, before its value is read or copied. An error ends
// the read of changes, which returns that error.
type BeforeRead func(revision int64, bytes int) error

type beforeReadKey struct{}

// WithBeforeRead returns a context with which reads of changes call fn. They might not call it while a bulk delete is
// pending.
func WithBeforeRead(ctx context.Context, fn BeforeRead) context.Context {
	return context.WithValue(ctx, beforeReadKey{}, fn)
}

// BeforeReadOf returns the function that was passed to [WithBeforeRead], or nil.
func BeforeReadOf(ctx context.Context) BeforeRead {
	fn, _ := ctx.Value(beforeReadKey{}).(BeforeRead)
	return fn
}

// call calls fn, unless it is nil, for the version at the iterator's position.
func (fn BeforeRead) call(data *engine.Iterator) error {
	if fn == nil {
		return nil
	}
	key, rev, err := splitDataKey(data.Key())
	if err != nil {
		return err
	}
	value := data.LazyValue()
	return fn(rev.Main, len(key)+value.Len())
}

// Changes is like Store.Changes, but for a span whose keys are in several stores.
func Changes(
	ctx context.Context, stores []*Store, span Span, from, to int64, fn func(*mvccpb.Event) error,
) error {
	v, err := openChanges(stores, span, from, to)
	if err != nil {
		return err
	}
	defer v.Close()
	return v.Each(ctx, span, fn)
}

// HasChange reports whether the store holds a put or delete made at revision rev. Unlike a read, it accepts a rev below
// the compacted revision.
func (s *Store) HasChange(ctx context.Context, rev int64) (bool, error) {
	if rev > s.Revision() {
		return false, nil // rev is not fully applied yet, even if some of its rows are already written.
	}
	w, err := newWalk(ctx, []*Store{s}, Span{}, rev, rev)
	if err != nil {
		return false, err
	}
	defer w.close()
	found := w.next()
	return found, w.err
}

// HasApplied reports whether the store has applied the given encoded [Effects]. It does so by comparing them with the
// stored changes at the same revisions. It returns ErrCompacted if these revisions are compacted.
//
// REQUIRES: the effects create at least one revision, and change nothing but keys.
//
// REQUIRES: [Store.Scrub] deletes nothing during the call.
func (s *Store) HasApplied(ctx context.Context, effects []byte) (bool, error) {
	revisions, err := RevisionsOf(effects)
	if err != nil {
		return false, err
	}
	if revisions[0] <= s.Compacted() {
		return false, ErrCompacted
	}
	w, err := newWalk(ctx, []*Store{s}, Span{}, revisions[0], revisions[len(revisions)-1])
	if err != nil {
		return false, err
	}
	defer w.close()
	var main int64
	// nextMatches advances to the next stored change, and reports whether it is the expected one. The revision and the
	// encoded value must match, and the key must be in [first, last].
	nextMatches := func(first, last, record []byte) bool {
		if !w.next() || w.rev.Main != main || bytes.Compare(w.key, first) < 0 || bytes.Compare(w.key, last) > 0 {
			return false
		}
		var stored []byte
		stored, w.err = w.record()
		return w.err == nil && bytes.Equal(stored, record)
	}
	same := true
	for r := wire.NewReader(effects); same && r.Len() > 0; {
		switch kind, _ := readEffectKind(&r); kind { // RevisionsOf has checked the encoding.
		case effectImported:
		case effectTime:
			r.Int()
		case effectRevision:
			main = r.Int()
		case effectPut:
			_ = r.Int()
			key := r.Bytes()
			h := Head{Create: r.Int(), Version: r.Int(), Lease: r.Int()}
			_ = r.Int()
			value := r.Bytes()
			same = nextMatches(key, key, appendRecord(nil, h, value))
		case effectDelete:
			_ = r.Int()
			key := r.Bytes()
			_ = r.Int()
			same = nextMatches(key, key, nil)
		case effectBulk:
			_ = r.Int()
			keys := r.Int()
			_ = r.Int()
			lease := r.Int()
			first := r.Bytes()
			last := r.Bytes()
			for ; same && keys > 0; keys-- {
				if same = nextMatches(first, last, nil); same && lease != 0 {
					var deleted Head
					deleted, _, w.err = s.HeadAt(w.key, main-1)
					same = w.err == nil && deleted.Lease == lease
				}
			}
		default:
			return false, fmt.Errorf("mvcc: cannot check whether a change was already applied: unsupported change kind %d", kind)
		}
	}
	same = same && !w.next()
	return same, w.err
}

// ChangesView is a view of the changes in a range of revisions. It must be closed, and is not safe
// for concurrent use.
type ChangesView struct{ w *walk }

// OpenChanges pins a view of the stores' changes in the main revisions [from, to]. It returns ErrCompacted if the
// interval starts below the compacted revision.
func OpenChanges(stores []*Store, from, to int64) (*ChangesView, error) {
	return openChanges(stores, Span{}, from, to)
}

// openChanges is like OpenChanges, but includes only the keys in span.
func openChanges(stores []*Store, span Span, from, to int64) (*ChangesView, error) {
	w, err := newWalk(context.Background(), stores, span, from, to)
	if err != nil {
		return nil, err
	}
	for _, s := range stores {
		if err := s.checkCompacted(from); err != nil {
			w.close()
			return nil, err
		}
	}
	return &ChangesView{w}, nil
}

// Each is like [Changes]: it calls fn for every change in span. Call it at most once on a view.
func (v *ChangesView) Each(ctx context.Context, span Span, fn func(*mvccpb.Event) error) error {
	w := v.w
	w.ctx = ctx
	w.beforeRead = BeforeReadOf(ctx)
	for w.next() {
		if !span.Contains(w.key) {
			continue
		}
		var changed Version
		if err := w.read(&changed); err != nil {
			return err
		}
		if err := fn(changed.event()); err != nil {
			return err
		}
	}
	return w.err
}

// Close releases the view.
func (v *ChangesView) Close() {
	if len(v.w.stores) > 0 {
		v.w.stores[0].store.indexRowsRead.Add(int64(v.w.steps))
	}
	v.w.close()
}

// changesOfKey implements Changes for a single key. It needs no revision index, because a key's versions are adjacent.
func (s *Store) changesOfKey(ctx context.Context, key []byte, from, to int64, fn func(*mvccpb.Event) error) error {
	from = max(from, 1)
	k := keyVersions{key: key, from: from}
	emitEvent := func(v Version) error { return fn(v.event()) }
	lower := s.group.dataSeek(nil, key, to)
	it, pending, err := s.view(&engine.IterOptions{LowerBound: lower, UpperBound: s.group.dataSeek(nil, key, from-1)})
	if err != nil {
		return fmt.Errorf("mvcc: cannot read the changes of a key: %w", err)
	}
	defer func() { _ = it.Close() }()
	if k.bulk = pending.overlapping(SpanOf(key, nil), to); len(k.bulk) > 0 {
		it.SetBounds(lower, engine.AppendPrefix(s.group.dataPrefix(nil, key)))
	}
	if err := s.checkCompacted(from); err != nil {
		return err
	}
	var v Version
	ok := false
	if len(k.bulk) == 0 {
		ok = it.Last()
	} else {
		// First read the key as it was just before the requested revisions. This is needed to tell whether a bulk
		// delete in these revisions deletes the key.
		if it.SeekGE(s.group.dataSeek(nil, key, from-1)) {
			if err := v.read(it); err != nil {
				return err
			}
			k.setLast(&v)
		}
		ok = it.Prev()
	}
	beforeRead := BeforeReadOf(ctx)
	if len(k.bulk) > 0 {
		beforeRead = nil // A version can cause an earlier deletion to be emitted, so the calls would be out of order.
	}
	// Versions are stored newest first, so iterate backwards to visit them in revision order.
	for steps := 1; ok; ok = it.Prev() {
		if steps++; steps%stepsPerCheck == 0 {
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		if err := beforeRead.call(it); err != nil {
			return err
		}
		if err := v.read(it); err != nil {
			return err
		}
		if err := k.emit(&v, emitEvent); err != nil {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: cannot read the changes to a key: %w", err)
	}
	return k.maybeEmitTombstone(to, emitEvent)
}

// event returns v as a put or delete event. The event holds copies of v's key and value.
func (v *Version) event() *mvccpb.Event {
	if v.Tombstone {
		return deletion(slices.Clip(bytes.Clone(v.Key)), v.Rev.Main)
	}
	return &mvccpb.Event{Type: mvccpb.Event_PUT, Kv: v.Head.cloneKeyValue(v.Key, v.Value)}
}
