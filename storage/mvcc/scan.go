package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Segment is a part of a span, together with the store that holds the keys of that part.
type Segment struct {
	Store *Store
	Span  Span
	// Owns is nil if Store holds all keys of Span. Otherwise it reports whether a key belongs to Store.
	Owns func(key []byte) bool
}

// Cursor iterates over the keys of a span at one revision, in key order. It must be closed, and is
// not safe for concurrent use.
type Cursor interface {
	// Next moves to the next key. It returns false at the end or after an error; see Err.
	Next() bool
	// Key returns the current key, valid until the next move.
	Key() []byte
	// KV returns the current key and value; keysOnly leaves the value out.
	KV(keysOnly bool) (*mvccpb.KeyValue, error)
	// BorrowKV is like KV, but fills kv without copying. kv is valid until the cursor moves.
	BorrowKV(kv *mvccpb.KeyValue, keysOnly bool) error
	// MaxSize returns an upper bound of the current KeyValue's protobuf size, without reading the
	// value.
	MaxSize() int
	// CountRest counts the remaining keys and ends the scan.
	CountRest() (int64, error)
	// Err returns the error that ended the scan, if any.
	Err() error
	Close() error
}

var _ Cursor = (*Scanner)(nil)

// WithoutValue returns a shallow copy of kv without its value.
func WithoutValue(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
	}
}

// Scanner is a Cursor over stored rows. Later writes and scrubs do not affect it.
type Scanner struct {
	openSegment
	// rest holds the key ranges to scan after the current one.
	rest []openSegment
	// merge is set if the key ranges overlap. It then owns the iterators, and openSegment is that of the current key.
	merge *scanMerge
	ctx   context.Context
	main  int64
	err   error

	// started is set once the iterator is positioned. done is set when no rows are left.
	started, done bool
	// steps is the number of rows visited so far. The scan checks ctx once every stepsPerCheck rows.
	steps int
	// reportsProgress makes the scan increment [Store.WorkDone] once every stepsPerCheck rows.
	reportsProgress bool
	// keysPassed is the number of keys that the scan has found in the current key range.
	keysPassed int64
	// hasManySegments is set if the caller's span has several key ranges. No single store then knows its count, so
	// CountRest uses the running count of each range.
	hasManySegments bool

	key []byte
	rev Revision
	// headRow is the last head row that the iterator has passed. Revisions are unique, so it cannot describe another key.
	headRow headRow
	stretch stretch
	seekBuf []byte
}

// openSegment is a [Segment] that is open for reading. Its iterator is nil if the span is empty.
type openSegment struct {
	store *Store
	it    *engine.Iterator
	// deletes holds the pending bulk deletes that might cover keys in the span.
	deletes bulkDeletes
	span    Span
	// appliedRev is the scan's revision, or the store's if that was lower when the view was opened. If it is 0, the scan
	// neither uses nor notes gaps.
	appliedRev int64
}

// stepsPerCheck is the number of rows between two checks of a scan's context.
const stepsPerCheck = 1024

// Scan opens a cursor over the keys in span at main revision rev, which may be [Latest]. rev must not be compacted.
func (s *Store) Scan(ctx context.Context, span Span, rev int64) (Cursor, error) {
	sc, err := s.scan(ctx, span, rev)
	if err != nil {
		return nil, err
	}
	return sc, nil
}

func (s *Store) scan(ctx context.Context, span Span, rev int64) (*Scanner, error) {
	open, err := s.openSegment(span, rev)
	if err != nil {
		return nil, err
	}
	return &Scanner{openSegment: open, ctx: ctx, main: rev}, nil
}

// ScanSegments opens one Scanner over several key ranges, which may be in different stores.
//
// REQUIRES: the ranges are disjoint and sorted, or all have Segment.Owns set.
func ScanSegments(ctx context.Context, segments []Segment, rev int64) (*Scanner, error) {
	if len(segments) > 0 && segments[0].Owns != nil {
		return scanMerged(ctx, segments, rev)
	}
	sc := &Scanner{ctx: ctx, main: rev, rest: make([]openSegment, 0, len(segments)), hasManySegments: len(segments) > 1}
	for _, seg := range segments {
		open, err := seg.Store.openSegment(seg.Span, rev)
		if err != nil {
			_ = sc.Close()
			return nil, err
		}
		sc.rest = append(sc.rest, open)
	}
	sc.nextSegment()
	return sc, nil
}

func (s *Store) openSegment(span Span, rev int64) (openSegment, error) {
	if span.Empty() {
		return openSegment{store: s}, s.checkCompacted(rev)
	}
	lower, upper := s.group.dataBounds(span)
	appliedRev := min(rev, s.Revision()) // NB: read this before the view is opened, so that the view has this revision.
	it, deletes, err := s.view(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return openSegment{}, fmt.Errorf("mvcc: cannot start reading a range of keys: %w", err)
	}
	if err := s.checkCompacted(rev); err != nil {
		_ = it.Close()
		return openSegment{}, err
	}
	// Keep the copies of the bounds, because the caller may reuse its memory.
	span.Key = engine.Prefix(lower)[tablePrefixLen:]
	if span.End != nil {
		span.End = engine.Prefix(upper)[tablePrefixLen:]
	}
	return openSegment{s, it, deletes.overlapping(span, rev), span, appliedRev}, nil
}

// ScanLatest is like Scan, but reads the newest applied state.
func (s *Store) ScanLatest(ctx context.Context, span Span) (*Scanner, error) {
	return s.scan(ctx, span, maxRevision)
}

// Next implements Cursor.
func (sc *Scanner) Next() bool {
	if sc.merge != nil {
		return sc.nextMerged()
	}
	for !sc.done && sc.err == nil {
		if sc.it != nil && sc.nextInSegment() {
			return true
		}
		if sc.err == nil {
			sc.nextSegment()
		}
	}
	return false
}

func (sc *Scanner) nextInSegment() bool {
	for sc.move() {
		if sc.steps++; sc.steps%stepsPerCheck == 0 {
			if sc.reportsProgress {
				sc.store.workDone.Add(1)
			}
			if sc.err = sc.ctx.Err(); sc.err != nil {
				return false
			}
		}
		live, moved := sc.seekVisible()
		if live {
			sc.keysPassed++
			sc.passKey()
			return sc.err == nil
		}
		if !moved {
			break
		}
		if sc.steps%maxStretchKeys == 0 {
			sc.passKey()
		}
	}
	sc.fail(sc.it.Error())
	if sc.err == nil {
		sc.endStretch(sc.span.End, false)
	}
	return false
}

// nextSegment moves to the next key range, or ends the scan if none is left.
func (sc *Scanner) nextSegment() {
	if len(sc.rest) == 0 {
		sc.done = true
		return
	}
	if sc.it != nil {
		sc.fail(sc.it.Close())
	}
	sc.openSegment, sc.rest = sc.rest[0], sc.rest[1:]
	sc.started = false
	sc.keysPassed = 0
}

// seekVisible moves the iterator past versions that are newer than the scan's revision, and sets sc.key to the
// iterator's key. The first result reports whether that key exists at the scan's revision. The second is false if no
// rows are left or an error occurs.
func (sc *Scanner) seekVisible() (live, ok bool) {
	for {
		if ok, err := sc.headRow.skip(sc.it, (*engine.Iterator).SeekGE, &sc.seekBuf); !ok {
			sc.fail(err)
			return false, false
		}
		key, rev, err := splitDataKey(sc.it.Key())
		if err != nil {
			sc.fail(err)
			return false, false
		}
		if rev.Main <= sc.main {
			sc.key = key
			sc.rev = rev
			lv := sc.it.LazyValue()
			live = lv.Len() > 0
			if live && len(sc.deletes) > 0 {
				deleted, err := sc.deletes.deletes(key, rev.Main, sc.main, sc.lease)
				sc.fail(err)
				live = !deleted && err == nil
			}
			return live, sc.err == nil
		}
		sc.seekBuf = sc.store.group.dataSeek(sc.seekBuf[:0], key, sc.main)
		if !sc.it.SeekGE(sc.seekBuf) {
			sc.fail(sc.it.Error())
			return false, false
		}
	}
}

// lease returns the lease of the current version.
func (sc *Scanner) lease() (int64, error) {
	h, err := sc.Head()
	return h.Lease, err
}

// Head returns the metadata of the version at the scanner's position.
func (sc *Scanner) Head() (Head, error) {
	h, _, err := sc.record(true)
	return h, err
}

// Mod returns the main revision of the key version at the scanner's position.
func (sc *Scanner) Mod() int64 { return sc.rev.Main }

func (sc *Scanner) fail(err error) {
	if err != nil && sc.err == nil {
		sc.err = fmt.Errorf("mvcc: cannot scan a range of keys: %w", err)
	}
}

// Key returns the current key, valid until the next move.
func (sc *Scanner) Key() []byte { return sc.key }

// record returns the metadata and the value of the key version at the scanner's position. If keysOnly is set, the
// value may be missing.
func (sc *Scanner) record(keysOnly bool) (h Head, value []byte, err error) {
	if keysOnly && sc.headRow.describes(sc.rev) {
		return sc.headRow.Head, nil, nil
	}
	rec, err := sc.it.ValueAndErr()
	if err != nil {
		return Head{}, nil, fmt.Errorf("mvcc: cannot read a value during a range scan: %w", err)
	}
	return splitRecord(rec, sc.rev.Main)
}

// BorrowKV implements Cursor.
func (sc *Scanner) BorrowKV(kv *mvccpb.KeyValue, keysOnly bool) error {
	h, value, err := sc.record(keysOnly)
	if err != nil {
		return err
	}
	if keysOnly {
		value = nil
	}
	h.setKeyValue(kv, sc.key, value)
	return nil
}

// MaxSize implements Cursor.
func (sc *Scanner) MaxSize() int {
	// Estimate the size of the KeyValue in protobuf without decoding the row. The row contains every field except Key
	// and ModRevision. So add these two fields to the row's length, plus protobuf's tags and length prefixes.
	const tags = 6
	value := sc.it.LazyValue()
	n := value.Len()
	return tags + protowire.SizeBytes(len(sc.key)) + protowire.SizeVarint(uint64(sc.rev.Main)) + protowire.SizeBytes(n)
}

// KV returns the current key and value; keysOnly leaves the value out. The
// KeyValue belongs to the caller.
func (sc *Scanner) KV(keysOnly bool) (*mvccpb.KeyValue, error) {
	h, value, err := sc.record(keysOnly)
	if err != nil {
		return nil, err
	}
	if keysOnly {
		return h.keyValue(bytes.Clone(sc.key), nil), nil
	}
	return h.cloneKeyValue(sc.key, value), nil
}

// CountRest implements Cursor.
func (sc *Scanner) CountRest() (int64, error) {
	if sc.merge != nil {
		return sc.countMerged()
	}
	var n int64
	for !sc.done && sc.err == nil {
		if sc.it != nil {
			n += sc.countInSegment()
		}
		if sc.err == nil {
			sc.nextSegment()
		}
	}
	return n, sc.err
}

// countInSegment counts the remaining keys of the current key range.
func (sc *Scanner) countInSegment() int64 {
	before := sc.keysPassed
	usesRunningCount := sc.hasManySegments && sc.main != Latest && sc.store.keepsCounts.Load()
	if usesRunningCount {
		if total, ok := sc.store.running.get(sc.span, sc.main); ok {
			return total - before
		}
	}
	for more := true; more; {
		more = sc.nextInSegment()
	}
	if usesRunningCount && sc.err == nil {
		sc.store.running.put(sc.span, sc.main, sc.keysPassed)
	}
	return sc.keysPassed - before
}

// Err implements Cursor.
func (sc *Scanner) Err() error { return sc.err }

// Close closes the scanner's iterators.
func (sc *Scanner) Close() error {
	if sc.merge != nil {
		return sc.merge.close()
	}
	err := sc.close()
	for i := range sc.rest {
		err = cmp.Or(err, sc.rest[i].close())
	}
	sc.rest = nil
	return err
}

func (o *openSegment) close() error {
	if o.it == nil {
		return nil
	}
	it := o.it
	o.it = nil
	if err := it.Close(); err != nil {
		return fmt.Errorf("mvcc: cannot close the iterator of a range scan: %w", err)
	}
	return nil
}
