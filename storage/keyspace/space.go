package keyspace

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Router maps keys to groups. *route.Table implements it.
type Router interface {
	Of(key []byte) mvcc.GroupID
	Segments(span mvcc.Span, dst []route.Segment) []route.Segment
	// OwnersOf returns the groups that own keys in span.
	OwnersOf(span mvcc.Span) mvcc.GroupSet
}

// maxGroups is how many groups a mvcc.GroupSet can hold.
const maxGroups = 64

// Space is the key space of all groups.
type Space struct {
	Router
	// stores is indexed by group ID.
	stores [maxGroups]*mvcc.Store
	all    []*mvcc.Store // the non-nil elements of stores, in ID order

	// compacted is the revision below which reads are refused. All groups share this one value.
	compacted atomic.Int64
	counts    mvcc.Counts
}

// New returns a Space over the given stores. Every group of the router must have a store.
func New(router Router, stores map[mvcc.GroupID]*mvcc.Store) *Space {
	s := &Space{Router: router}
	for _, g := range slices.Sorted(maps.Keys(stores)) {
		if g >= maxGroups {
			panic(fmt.Sprintf("keyspace: group ID %d is out of range", g))
		}
		s.stores[g] = stores[g]
		s.all = append(s.all, stores[g])
		s.compacted.Store(max(s.compacted.Load(), stores[g].Compacted()))
	}
	return s
}

// Store returns a group's store, or nil if there is no such group.
func (s *Space) Store(g mvcc.GroupID) *mvcc.Store {
	if g >= maxGroups {
		return nil
	}
	return s.stores[g]
}

func (s *Space) storeFor(key []byte) *mvcc.Store { return s.stores[s.Of(key)] }

// singleStore returns the store that holds all keys of the span, or nil if the span covers several stores.
func (s *Space) singleStore(span mvcc.Span) *mvcc.Store {
	if g, ok := s.OwnersOf(span).Only(); ok {
		return s.stores[g]
	}
	return nil
}

// Revision returns the greatest revision that any group has applied.
func (s *Space) Revision() int64 {
	var rev int64
	for _, st := range s.all {
		rev = max(rev, st.Revision())
	}
	return rev
}

// Compacted returns the revision below which reads are refused, or 0 if there is none.
func (s *Space) Compacted() int64 { return s.compacted.Load() }

// SetCompacted raises the compacted revision of all groups to rev.
//
// REQUIRES: every group has applied all its changes up to rev.
func (s *Space) SetCompacted(rev int64) {
	s.RaiseFloor(rev)
	for _, st := range s.all {
		st.Compact(rev)
	}
}

// RaiseFloor makes reads below rev fail with mvcc.ErrCompacted. Call it before applying a raft snapshot that may lack
// versions below rev. It does not compact the stores, so it is safe to call while some groups are behind rev.
func (s *Space) RaiseFloor(rev int64) {
	for {
		before := s.compacted.Load()
		if rev <= before || s.compacted.CompareAndSwap(before, rev) {
			return
		}
	}
}

func (s *Space) checkCompacted(rev int64) error {
	if rev < s.Compacted() {
		return mvcc.ErrCompacted
	}
	return nil
}

// Get returns the key as it was at main revision rev, or nil if it did not exist. The KeyValue
// belongs to the caller.
func (s *Space) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	if err := s.checkCompacted(rev); err != nil {
		return nil, err
	}
	return s.storeFor(key).Get(key, rev)
}

// Head returns the key's newest applied version without its value. ok reports whether the key
// exists.
func (s *Space) Head(key []byte) (h mvcc.Head, ok bool, err error) { return s.storeFor(key).Head(key) }

// Latest is like Get for the newest applied version.
func (s *Space) Latest(key []byte) (*mvccpb.KeyValue, error) { return s.storeFor(key).Latest(key) }

// Scan walks the keys of a span as they were at main revision rev.
func (s *Space) Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error) {
	sc, err := s.scan(ctx, span, rev)
	if err != nil {
		return nil, err
	}
	return sc, nil
}

func (s *Space) scan(ctx context.Context, span mvcc.Span, rev int64) (*mvcc.Scanner, error) {
	if err := s.checkCompacted(rev); err != nil {
		return nil, err
	}
	if st := s.singleStore(span); st != nil {
		return mvcc.ScanSegments(ctx, []mvcc.Segment{{Store: st, Span: span}}, rev)
	}
	return mvcc.ScanSegments(ctx, s.StoresOf(span), rev)
}

// StoresOf returns the stores that hold the keys of a span, in key order unless their keys interleave.
func (s *Space) StoresOf(span mvcc.Span) []mvcc.Segment {
	parts := s.Segments(span, nil)
	segments := make([]mvcc.Segment, len(parts))
	for i, p := range parts {
		segments[i] = mvcc.Segment{Store: s.stores[p.Group], Span: p.Span}
		if p.Shared {
			segments[i].Owns = func(key []byte) bool { return s.Of(key) == p.Group }
		}
	}
	return segments
}

// ScanLatest is like Scan for the newest applied state.
func (s *Space) ScanLatest(ctx context.Context, span mvcc.Span) (*mvcc.Scanner, error) {
	return s.scan(ctx, span, mvcc.Latest)
}

// CachedCount returns the number of keys in span at rev, if it follows from an earlier count.
func (s *Space) CachedCount(span mvcc.Span, rev int64) (int64, bool) {
	if s.checkCompacted(rev) != nil {
		// Report the count as unknown, so that the caller counts the keys itself and gets mvcc.ErrCompacted.
		return 0, false
	}
	if st := s.singleStore(span); st != nil {
		return st.CachedCount(span, rev)
	}
	return s.counts.Get(span, rev)
}

// SetCachedCount remembers the number of keys in span at rev.
func (s *Space) SetCachedCount(span mvcc.Span, rev, n int64) {
	if st := s.singleStore(span); st != nil {
		st.SetCachedCount(span, rev, n)
	} else {
		s.counts.Put(span, rev, n)
	}
}

// LeaseKeys returns the keys that are attached to a lease, in order.
func (s *Space) LeaseKeys(id int64) ([][]byte, error) {
	return s.AttachedKeys(context.Background(), id, 0)
}

// EachAttachedKey calls fn for each key that is attached to a lease, group by group, until fn fails. fn may keep the key.
func (s *Space) EachAttachedKey(ctx context.Context, id int64, fn func(key []byte) error) error {
	for _, st := range s.all {
		if err := st.EachAttachedKey(ctx, id, fn); err != nil {
			return err
		}
	}
	return nil
}

// AttachedKeys returns the keys that are attached to a lease, in order. A non-zero limit caps their number.
func (s *Space) AttachedKeys(ctx context.Context, id int64, limit int) ([][]byte, error) {
	var keys [][]byte
	for _, st := range s.all {
		groupKeys, err := st.AttachedKeys(ctx, id, limit)
		if err != nil {
			return nil, err
		}
		keys = append(keys, groupKeys...)
	}
	slices.SortFunc(keys, bytes.Compare)
	if limit > 0 && len(keys) > limit {
		keys = keys[:limit]
	}
	return keys, nil
}

// Changes calls fn for each change to the span's keys, in order. It covers the revisions [from, to]. The events have no
// PrevKv. Changes returns fn's first error, or mvcc.ErrCompacted if from < s.Compacted().
func (s *Space) Changes(
	ctx context.Context, span mvcc.Span, from, to int64, fn func(*mvccpb.Event) error,
) error {
	if err := s.checkCompacted(from); err != nil {
		return err
	}
	if st := s.singleStore(span); st != nil {
		return st.Changes(ctx, span, from, to, fn)
	}
	var stores []*mvcc.Store
	for g := range s.OwnersOf(span).All() {
		stores = append(stores, s.stores[g])
	}
	return mvcc.Changes(ctx, stores, span, from, to, fn)
}

// OpenChanges opens a read view of all changes that were made at revision rev. It returns mvcc.ErrCompacted if rev is
// compacted.
func (s *Space) OpenChanges(rev int64) (*mvcc.ChangesView, error) {
	v, err := mvcc.OpenChanges(s.all, rev, rev)
	if err != nil {
		return nil, err
	}
	if err := s.checkCompacted(rev); err != nil {
		v.Close()
		return nil, err
	}
	return v, nil
}

// HashKV is like [mvcc.Store.HashKV], for all groups.
func (s *Space) HashKV(ctx context.Context, rev int64) (hash uint32, compacted int64, err error) {
	return mvcc.HashKV(ctx, s.all, rev, s.Compacted())
}
