package evaluate

import (
	"bytes"
	"cmp"
	"context"
	"runtime"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// SortTarget names the field by which a Range sorts.
type SortTarget int8

// The sort targets, numbered as in etcd.
const (
	SortByKey SortTarget = iota
	SortByVersion
	SortByCreate
	SortByMod
	SortByValue
)

// SortOrder is the direction of a Range's sort.
type SortOrder int8

// The sort orders, numbered as in etcd. SortNone has the same effect as SortAscend, as in etcd.
const (
	SortNone SortOrder = iota
	SortAscend
	SortDescend
)

// Range reads the keys in [Key, End). As in etcd, an empty End selects only Key, and an End of "\x00" means no upper
// bound.
type Range struct {
	Key, End []byte
	// Limit limits the number of keys in the answer. Zero means no limit.
	Limit int64
	// Revision is the revision to read at. Zero or less means the current revision.
	Revision   int64
	SortTarget SortTarget
	SortOrder  SortOrder
	KeysOnly   bool
	CountOnly  bool
	// These bounds filter the returned keys, but do not affect the count. Zero means no bound.
	MinMod, MaxMod, MinCreate, MaxCreate int64
}

// A source is a view of the key space. A Range reads from it.
type source interface {
	get(key []byte) (*mvccpb.KeyValue, error)
	// scan must check ctx before it opens the cursor. The cursor itself checks ctx only every thousand keys, and a
	// transaction can have thousands of scans that each read fewer keys.
	scan(ctx context.Context, span mvcc.Span) (mvcc.Cursor, error)
	cachedCount(span mvcc.Span) (int64, bool)
	setCachedCount(span mvcc.Span, n int64)
}

// revisionView is a [source] that reads keys at a fixed revision.
type revisionView struct {
	state Reader
	rev   int64
}

func (v revisionView) get(key []byte) (*mvccpb.KeyValue, error) { return v.state.Get(key, v.rev) }

func (v revisionView) scan(ctx context.Context, span mvcc.Span) (mvcc.Cursor, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return v.state.Scan(ctx, span, v.rev)
}

func (v revisionView) cachedCount(span mvcc.Span) (int64, bool) {
	return v.state.CachedCount(span, v.rev)
}

func (v revisionView) setCachedCount(span mvcc.Span, n int64) { v.state.SetCachedCount(span, v.rev, n) }

// viewAt returns a view of the state at rev. If rev is zero or less, it uses head, the current revision.
func viewAt(state Reader, rev, head int64) (revisionView, error) {
	switch {
	case rev > head:
		return revisionView{}, mvcc.ErrFutureRevision
	case rev <= 0:
		rev = head
	}
	return revisionView{state, rev}, nil
}

// Read answers a Range. currentRev is the cluster's current revision. As in etcd, the result reports the current
// revision, whichever revision was read.
//
// REQUIRES: currentRev is visible to clients, and every group that r touches has applied all changes up to currentRev.
func Read(ctx context.Context, state Reader, currentRev int64, r *Range) (Result, error) {
	return read(ctx, state, currentRev, r, new(footprint))
}

func read(ctx context.Context, state Reader, currentRev int64, r *Range, used *footprint) (Result, error) {
	src, err := viewAt(state, r.Revision, currentRev)
	if err != nil {
		return Result{Revision: currentRev}, err
	}
	res, err := runRange(ctx, src, r, used)
	res.Revision = currentRev
	return res, err
}

// MaxOverestimatePerKey is the maximum number of bytes per key by which Extent.Bytes overestimates a result's size.
const MaxOverestimatePerKey = 5

// Extent is the size of a range's result.
type Extent struct {
	// Revision is the revision of the result.
	Revision int64
	// Keys is the number of keys in the result.
	Keys int64
	// Bytes is an upper bound on the size of the KeyValues, encoded as protobuf fields with one-byte tags.
	Bytes int64
	// Count is the number of keys in the whole range, including those beyond the request's limit.
	Count int64
	// Filtered is the number of keys in the range that the request's filters leave out.
	Filtered int64
}

// HasMore reports whether the request's limit has left keys out.
func (e Extent) HasMore() bool { return e.Count-e.Filtered > e.Keys }

// Walk holds the callbacks that receive the keys of a range.
type Walk struct {
	// Begin, if set, is called before the first Take. It costs an extra scan of the range.
	Begin func(Extent) error
	// Take receives one key. kv and its bytes are valid only during the call.
	Take func(kv *mvccpb.KeyValue) error
}

// Stream is like Read, but passes the keys to w one by one instead of returning them. An error from w stops the
// stream.
//
// REQUIRES: r does not sort by value.
func Stream(ctx context.Context, state Reader, head int64, r *Range, w *Walk) (Result, error) {
	res := Result{Revision: head}
	src, err := viewAt(state, r.Revision, head)
	if err != nil {
		return res, err
	}
	span := mvcc.SpanOf(r.Key, r.End)
	if r.CountOnly {
		res.Count, err = countAll(ctx, src, span)
		return res, err
	}
	if r.isSorted() || r.isFiltered() {
		return streamSelected(ctx, src, head, r, w)
	}
	// Open the cursor first, because an open cursor is safe from compactions. Otherwise a compaction could make the
	// read fail after w.Begin has started the answer.
	cur, err := src.scan(ctx, span)
	if err != nil {
		return res, err
	}
	defer func() { _ = cur.Close() }()
	var extent Extent
	if w.Begin != nil {
		if extent, err = measure(WithRepeat(ctx), src, span, r); err != nil {
			return res, err
		}
		extent.Revision = head
		if err := w.Begin(extent); err != nil {
			return res, err
		}
	}
	var kv mvccpb.KeyValue
	var n int64
	var last []byte
	for (r.Limit <= 0 || n < r.Limit) && cur.Next() {
		yieldIn(n, r.KeysOnly)
		if err := cur.BorrowKV(&kv, r.KeysOnly); err != nil {
			return res, err
		}
		if err := w.Take(&kv); err != nil {
			return res, err
		}
		if n++; n == r.Limit {
			last = bytes.Clone(kv.Key)
		}
	}
	if err := cur.Err(); err != nil {
		return res, err
	}
	res.Count = extent.Count
	if w.Begin == nil {
		res.Count, err = countFrom(src, cur, span, n, last)
	}
	res.More = res.Count > n
	return res, err
}

// measure returns the number of keys in a range and an upper bound on their encoded size. It does not read the values.
func measure(ctx context.Context, src source, span mvcc.Span, r *Range) (Extent, error) {
	var e Extent
	cur, err := src.scan(ctx, span)
	if err != nil {
		return e, err
	}
	defer func() { _ = cur.Close() }()
	var last []byte
	var kv mvccpb.KeyValue
	for (r.Limit <= 0 || e.Keys < r.Limit) && cur.Next() {
		yieldIn(e.Keys, true)
		if r.KeysOnly {
			if err := cur.BorrowKV(&kv, true); err != nil {
				return e, err
			}
		}
		e.Bytes += maxFieldBytes(cur, &kv, r.KeysOnly)
		if e.Keys++; e.Keys == r.Limit {
			last = bytes.Clone(cur.Key())
		}
	}
	if err := cur.Err(); err != nil {
		return e, err
	}
	e.Count, err = countFrom(src, cur, span, e.Keys, last)
	return e, err
}

// maxFieldBytes returns the share of the cursor's key in Extent.Bytes. If keysOnly is set, kv must hold that key.
func maxFieldBytes(cur mvcc.Cursor, kv *mvccpb.KeyValue, keysOnly bool) int64 {
	if keysOnly {
		return 1 + int64(protowire.SizeBytes(proto.Size(kv)))
	}
	return 1 + int64(protowire.SizeBytes(cur.MaxSize()))
}

// yieldEvery is the number of keys that a range read visits between calls of runtime.Gosched. Yielding keeps a long
// read from hogging the processor and delaying writes.
const yieldEvery = 64

// Yield yields the processor periodically. n is the number of keys listed so far.
func Yield(n int) {
	if n%yieldEvery == yieldEvery-1 {
		runtime.Gosched()
	}
}

// keysPerValue is the number of keys without values that cost about as much as one with its value.
const keysPerValue = 8

// yieldIn is like Yield, but yields less often in a scan that reads no values.
func yieldIn(n int64, keysOnly bool) {
	switch {
	case !keysOnly:
		Yield(int(n))
	case n%keysPerValue == 0:
		Yield(int(n / keysPerValue))
	}
}

// runRange answers r from src, ignoring r.Revision.
func runRange(ctx context.Context, src source, r *Range, used *footprint) (Result, error) {
	if len(r.End) == 0 {
		return runGet(ctx, src, r, used)
	}
	span := mvcc.SpanOf(r.Key, r.End)
	if r.CountOnly {
		n, err := countAll(ctx, src, span)
		return Result{Count: n}, err
	}
	cur, err := src.scan(ctx, span)
	if err != nil {
		return Result{}, err
	}
	res, err := collect(ctx, src, cur, span, r, used)
	return res, cmp.Or(err, cur.Close())
}

// getKey returns a key, or nil if it does not exist. If keysOnly is set, the value is not read.
func getKey(ctx context.Context, src source, key []byte, keysOnly bool) (*mvccpb.KeyValue, error) {
	if !keysOnly {
		return src.get(key)
	}
	cur, err := src.scan(WithRepeat(ctx), mvcc.SpanOf(key, nil)) // Caches must not take this for a list.
	if err != nil {
		return nil, err
	}
	defer func() { _ = cur.Close() }()
	if !cur.Next() {
		return nil, cur.Err()
	}
	return cur.KV(true)
}

func runGet(ctx context.Context, src source, r *Range, used *footprint) (Result, error) {
	kv, err := getKey(ctx, src, r.Key, r.KeysOnly || r.CountOnly)
	if err != nil || kv == nil {
		return Result{}, err
	}
	if err := checkContextIfLarge(ctx, kv); err != nil {
		return Result{}, err
	}
	res := Result{Count: 1}
	if r.CountOnly || !matchesFilters(r, kv) {
		return res, nil
	}
	res.KVs = []*mvccpb.KeyValue{kv}
	return res, used.grow(ctx, kvFootprint(kv))
}

// dropValue returns a copy of kv without its value. It also copies the key, because the key may share an allocation
// with the value, and would then keep the value in memory.
func dropValue(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	kv = mvcc.WithoutValue(kv)
	kv.Key = bytes.Clone(kv.Key)
	return kv
}

// largeValue is the minimum size of a value for which [checkContextIfLarge] checks the context.
const largeValue = 32 << 10

// checkContextIfLarge returns ctx.Err() if kv has a large value. A scan checks its context only every thousand keys,
// and a thousand large values take too long. In a write, the check also lets raft run (see request.scanContext).
func checkContextIfLarge(ctx context.Context, kv *mvccpb.KeyValue) error {
	if len(kv.GetValue()) < largeValue {
		return nil
	}
	return ctx.Err()
}

// readKV returns the cursor's current key, and its value unless keysOnly is set.
func readKV(ctx context.Context, cur mvcc.Cursor, keysOnly bool) (*mvccpb.KeyValue, error) {
	kv, err := cur.KV(keysOnly)
	if err != nil {
		return nil, err
	}
	return kv, checkContextIfLarge(ctx, kv)
}

// collect reads the keys of a range.
func collect(ctx context.Context, src source, cur mvcc.Cursor, span mvcc.Span, r *Range, used *footprint) (Result, error) {
	sorted := r.isSorted()
	filtered := r.isFiltered()
	limit := r.Limit
	maxBytes := MaxAnswer(ctx)
	if sorted || filtered {
		// Read all keys. As in etcd, r.Limit applies after the filters and the sort.
		limit = 0
	}
	keysOnly := r.KeysOnly && r.SortTarget != SortByValue

	var res Result
	size := 0
	sortAndLimit := func() {
		if sorted {
			sortKVs(res.KVs, r)
		}
		if r.Limit > 0 && int64(len(res.KVs)) > r.Limit {
			for _, kv := range res.KVs[r.Limit:] {
				size -= len(kv.Key) + len(kv.Value)
				*used -= footprint(kvFootprint(kv))
			}
			clear(res.KVs[r.Limit:]) // Let the garbage collector free the values.
			res.KVs = res.KVs[:r.Limit]
			res.More = true
		}
	}
	var n int64
	var last []byte
	for (limit <= 0 || n < limit) && cur.Next() {
		yieldIn(n, keysOnly)
		kv, err := readKV(ctx, cur, keysOnly)
		if err != nil {
			return Result{}, err
		}
		n++
		last = kv.Key
		if filtered && !matchesFilters(r, kv) {
			continue
		}
		res.KVs = append(res.KVs, kv)
		if size += len(kv.Key) + len(kv.Value); size > maxBytes {
			return Result{}, ErrAnswerTooLong
		}
		if err := used.grow(ctx, kvFootprint(kv)); err != nil {
			return Result{}, err
		}
		if r.Limit > 0 && int64(len(res.KVs))/2 > r.Limit {
			sortAndLimit() // Drop the surplus early, so that memory depends on r.Limit and not on the range.
		}
	}
	if err := cur.Err(); err != nil {
		return Result{}, err
	}
	var err error
	if res.Count, err = countFrom(src, cur, span, n, last); err != nil {
		return Result{}, err
	}
	sortAndLimit()
	res.More = res.More || res.Count > n
	if r.KeysOnly && !keysOnly {
		for i, kv := range res.KVs {
			res.KVs[i] = dropValue(kv)
		}
	}
	return res, nil
}

// countFrom returns the total number of keys in span. The caller has already read n keys from cur, up to lastKey.
// countFrom may consume the rest of cur.
func countFrom(src source, cur mvcc.Cursor, span mvcc.Span, n int64, lastKey []byte) (int64, error) {
	total, isCached := src.cachedCount(span)
	if !isCached {
		rest, err := cur.CountRest()
		if err != nil {
			return 0, err
		}
		total = n + rest
		if rest > 0 {
			src.setCachedCount(span, total)
		}
	}
	if n > 0 && total > n {
		// Cache the number of remaining keys for the next page.
		src.setCachedCount(mvcc.Span{Key: append(bytes.Clone(lastKey), 0), End: span.End}, total-n)
	}
	return total, nil
}

func countAll(ctx context.Context, src source, span mvcc.Span) (int64, error) {
	if n, ok := src.cachedCount(span); ok {
		return n, nil
	}
	cur, err := src.scan(ctx, span)
	if err != nil {
		return 0, err
	}
	n, err := cur.CountRest()
	if err = cmp.Or(err, cur.Close()); err == nil {
		src.setCachedCount(span, n)
	}
	return n, err
}

func matchesFilters(r *Range, kv *mvccpb.KeyValue) bool {
	return (r.MinMod == 0 || kv.ModRevision >= r.MinMod) &&
		(r.MaxMod == 0 || kv.ModRevision <= r.MaxMod) &&
		(r.MinCreate == 0 || kv.CreateRevision >= r.MinCreate) &&
		(r.MaxCreate == 0 || kv.CreateRevision <= r.MaxCreate)
}

func sortKVs(kvs []*mvccpb.KeyValue, r *Range) {
	var by func(a, b *mvccpb.KeyValue) int
	switch r.SortTarget {
	case SortByKey:
		by = func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) }
	case SortByVersion:
		by = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.Version, b.Version) }
	case SortByCreate:
		by = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) }
	case SortByMod:
		by = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) }
	case SortByValue:
		by = func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Value, b.Value) }
	}
	if r.SortOrder == SortDescend {
		up := by
		by = func(a, b *mvccpb.KeyValue) int { return up(b, a) }
	}
	// Ties stay in key order. A stable sort would be much slower.
	slices.SortFunc(kvs, func(a, b *mvccpb.KeyValue) int {
		if c := by(a, b); c != 0 {
			return c
		}
		return bytes.Compare(a.Key, b.Key)
	})
}

type repeatKey struct{}

// WithRepeat marks a read as a retry, so that caches do not count two misses for one request.
func WithRepeat(ctx context.Context) context.Context {
	return context.WithValue(ctx, repeatKey{}, true)
}

// IsRepeat reports whether ctx is marked as a repeated read (see [WithRepeat]).
func IsRepeat(ctx context.Context) bool { return ctx.Value(repeatKey{}) != nil }
