package evaluate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A sorted or filtered range is streamed in two passes. The first selects and sorts the keys, without their values. The
// second reads one value at a time, if the answer has values.

// errCompactedMidway does not wrap mvcc.ErrCompacted, which would make the caller repeat a read that has sent keys.
var errCompactedMidway = errors.New("evaluate: the revision of a sorted or filtered list was compacted while it was sent; list again")

// selectedKey is a key of the answer.
type selectedKey struct {
	key []byte
	// rank is the number by which the range is sorted.
	rank int64
	// maxBytes is the key's share of Extent.Bytes.
	maxBytes int64
	// head is set if the answer has no values. The key is then not read again.
	head *mvcc.Head
}

// selectedKeyOverhead is the memory of a selectedKey beside its key and head, in a slice that is growing.
const selectedKeyOverhead = 112

// headBytes is the memory of a mvcc.Head.
const headBytes = 32

func (k *selectedKey) footprint() int {
	if k.head != nil {
		return selectedKeyOverhead + len(k.key) + headBytes
	}
	return selectedKeyOverhead + len(k.key)
}

// isSorted reports whether the answer is not in the order of the keys. If the target is not the key, etcd sorts even if
// no order is given.
func (r *Range) isSorted() bool { return r.SortTarget != SortByKey || r.SortOrder == SortDescend }

func (r *Range) isFiltered() bool {
	return r.MinMod != 0 || r.MaxMod != 0 || r.MinCreate != 0 || r.MaxCreate != 0
}

// streamSelected implements Stream for a sorted or filtered range.
func streamSelected(ctx context.Context, src source, head int64, r *Range, w *Walk) (Result, error) {
	keys, e, err := selectKeys(ctx, src, r)
	e.Revision = head
	res := Result{Revision: head, Count: e.Count, More: e.HasMore()}
	if err == nil && w.Begin != nil {
		err = w.Begin(e)
	}
	if err != nil {
		return res, err
	}
	var bare mvccpb.KeyValue
	for i, k := range keys {
		yieldIn(int64(i), r.KeysOnly)
		kv := &bare
		if h := k.head; h != nil {
			bare = mvccpb.KeyValue{Key: k.key, CreateRevision: h.Create, ModRevision: h.Mod, Version: h.Version, Lease: h.Lease}
			err = ctx.Err()
		} else {
			kv, err = src.get(k.key)
		}
		if errors.Is(err, mvcc.ErrCompacted) || (err == nil && kv == nil) {
			err = errCompactedMidway
		}
		if err == nil {
			err = w.Take(kv)
		}
		if err != nil {
			return res, err
		}
	}
	return res, nil
}

// selectKeys returns the keys of the answer, in order.
func selectKeys(ctx context.Context, src source, r *Range) (keys []selectedKey, e Extent, err error) {
	cur, err := src.scan(ctx, mvcc.SpanOf(r.Key, r.End))
	if err != nil {
		return nil, e, err
	}
	defer func() { _ = cur.Close() }()
	var used footprint
	sortAndLimit := func() {
		slices.SortFunc(keys, func(a, b selectedKey) int {
			if a.rank != b.rank {
				return cmp.Compare(a.rank, b.rank)
			}
			return bytes.Compare(a.key, b.key)
		})
		if r.Limit > 0 && int64(len(keys)) > r.Limit {
			for _, k := range keys[r.Limit:] {
				used -= footprint(k.footprint())
			}
			keys = keys[:r.Limit]
		}
	}
	var kv mvccpb.KeyValue
	for ; cur.Next(); e.Count++ {
		yieldIn(e.Count, true)
		if err := cur.BorrowKV(&kv, true); err != nil {
			return nil, e, err
		}
		if !matchesFilters(r, &kv) {
			e.Filtered++
			continue
		}
		k := selectedKey{key: bytes.Clone(kv.Key), rank: rankOf(r, &kv, e.Count), maxBytes: maxFieldBytes(cur, &kv, r.KeysOnly)}
		if r.KeysOnly {
			k.head = &mvcc.Head{Mod: kv.ModRevision, Create: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease}
		}
		if err := used.grow(ctx, k.footprint()); err != nil {
			return nil, e, err
		}
		keys = append(keys, k)
		if r.Limit > 0 && int64(len(keys))/2 > r.Limit {
			sortAndLimit()
		}
	}
	sortAndLimit()
	for _, k := range keys {
		e.Keys++
		e.Bytes += k.maxBytes
	}
	return keys, e, cur.Err()
}

// rankOf returns a number that ascends in the order of the answer. position counts the keys before kv in the range.
func rankOf(r *Range, kv *mvccpb.KeyValue, position int64) int64 {
	rank := position
	switch r.SortTarget {
	case SortByVersion:
		rank = kv.Version
	case SortByCreate:
		rank = kv.CreateRevision
	case SortByMod:
		rank = kv.ModRevision
	case SortByKey, SortByValue:
	}
	if r.SortOrder == SortDescend {
		return -rank
	}
	return rank
}
