package evaluate

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A delete of many keys (more than Limits.MaxListedKeys) is logged as a bulk delete. Its log entry must state how many
// keys it deletes. Counting them during evaluation would block other requests, so the work is split:
//
//  1. Evaluation rejects the request with an UncountedError.
//  2. The caller counts the keys while the group serves other requests. It then retries with the count attached.
//  3. Evaluation adjusts the count for the writes that have happened since step 2.
//
// If step 3 finds too many writes to process quickly, the request goes back to step 1.

// UncountedError means that a request would delete many keys, and these keys must be counted first. The request had no
// effect. The caller must call [UncountedError.Count], and retry the request with the result.
type UncountedError struct{ need []*keyCount }

// Error implements error.
func (*UncountedError) Error() string { return "evaluate: the keys to delete must be counted first" }

// keyCount holds the number of keys that a bulk delete would remove from one group.
type keyCount struct {
	store *mvcc.Store
	mvcc.Selection
	// SelectionStats holds the count and its revision. The revision is 0 until the keys have been counted.
	mvcc.SelectionStats
	// attempts is how many times these keys have been counted.
	attempts int
}

// recountLimit returns the maximum age of the count c. The age is the number of later changes in the whole group.
//
// A bulk delete counts its keys in advance, and evaluation updates the count with later changes. If the number of
// changes exceeds this limit, the keys are counted again. The limit rises with repeated attempts, so that steady writes
// do not starve the delete.
func (c *keyCount) recountLimit() int {
	const (
		freeAttempts = 4
		maxDoublings = 5
	)
	return maxRecounted << min(max(c.attempts-freeAttempts, 0), maxDoublings)
}

// selectionID identifies the keys that a bulk delete selects in one group, by range and optional lease.
type selectionID struct {
	group mvcc.GroupID
	lease int64
	start string
	// end is the exclusive end of the key range. As in etcd, "\x00" means no upper bound.
	end string
}

func (c *keyCount) id() selectionID {
	k := selectionID{c.store.Group(), c.Lease, string(c.Span.Key), string(c.Span.End)}
	if c.Span.End == nil {
		k.end = "\x00"
	}
	return k
}

// Counts holds the number of keys that each bulk delete of one request would delete, by group.
type Counts map[selectionID]*keyCount

type countsKey struct{}

// With returns a child of ctx that carries c. Pass that context when retrying the request.
func (c Counts) With(ctx context.Context) context.Context {
	return context.WithValue(ctx, countsKey{}, c)
}

func countsOf(ctx context.Context) Counts {
	counts, _ := ctx.Value(countsKey{}).(Counts)
	return counts
}

// Count counts the keys that the request would delete. Attach the result to a context with [Counts.With], and retry the
// request with that context. If ctx holds counts from earlier attempts, they are carried over into the result.
func (u *UncountedError) Count(ctx context.Context) (Counts, error) {
	counts := Counts{}
	maps.Copy(counts, countsOf(ctx))
	for _, c := range u.need {
		n, err := c.count(ctx)
		if errors.Is(err, mvcc.ErrCountBusy) {
			// The store cannot count these keys now. The request will ask for the count again when it is retried.
			continue
		}
		if err != nil {
			return nil, err
		}
		counts[c.id()] = &keyCount{c.store, c.Selection, n, c.attempts + 1}
	}
	return counts, nil
}

// WasBusy reports whether [UncountedError.Count] had to skip a key range, because the store was busy with a large
// write or a compaction. If so, the caller should pause before it retries the request.
//
// REQUIRES: counts is the result of u.Count(ctx).
func (u *UncountedError) WasBusy(ctx context.Context, counts Counts) bool {
	before := countsOf(ctx)
	return slices.ContainsFunc(u.need, func(c *keyCount) bool { return counts[c.id()] == before[c.id()] })
}

func (c *keyCount) count(ctx context.Context) (mvcc.SelectionStats, error) {
	if c.Revision != 0 {
		if n, ok, err := c.store.RecountSelection(ctx, c.Selection, c.SelectionStats); ok || err != nil {
			return n, err
		}
	}
	return c.store.CountSelection(ctx, c.Selection)
}

const (
	// A bulk delete's keys are counted in advance, and evaluation updates the count with the group's later changes. If
	// there are more than maxRecounted such changes, the request is sent back for a new count. keyCount.recountLimit
	// raises this limit after repeated attempts.
	maxRecounted = 4096
	// maxBulk is the maximum number of BulkDeletes in one request.
	maxBulk = 256
	// maxScanChecks is how many times a delete may check its context while it scans for keys. There is one check every
	// 1024 rows, so the scan stops after about 17,000 rows. A delete that needs a longer scan becomes a bulk delete.
	maxScanChecks = 16
	// maxRangeScanChecks is the same limit for the scan of a key range, which also checks its context at the start.
	maxRangeScanChecks = maxScanChecks + 1
)

// errTooManyKeys means that there are too many keys to delete one by one.
var errTooManyKeys = errors.New("evaluate: too many keys to delete one by one")

// listAllowance returns how many more keys the request may delete one by one, or -1 if there is no limit.
func (r *request) listAllowance() int {
	if r.s.limits.MaxListedKeys == 0 {
		return -1
	}
	// Always allow a few keys, so that a small range does not become a bulk delete.
	return max(r.s.limits.MaxListedKeys-len(r.changes), r.s.limits.MaxListedKeys/64)
}

// boundedContext is a context that limits the length of a scan. A scan calls Err at regular intervals. After a fixed
// number of calls, Err returns errTooManyKeys.
type boundedContext struct {
	context.Context
	steps int
}

// Err uses up one step, and returns errTooManyKeys if no step was left.
func (c *boundedContext) Err() error {
	if c.steps--; c.steps < 0 {
		return errTooManyKeys
	}
	return c.Context.Err()
}

// needsListing reports whether the keys in span must be deleted one by one instead of with a bulk delete. This is the
// case if another operation of the same request writes to span, or if the request has reached its limit of bulk
// deletes.
func (r *request) needsListing(span mvcc.Span) bool {
	if r.numBulk >= maxBulk || len(r.s.w.changed.appendIn(nil, span)) > 0 {
		return true
	}
	for _, d := range r.s.w.bulk {
		if d.Touches(span) {
			return true
		}
	}
	for _, op := range r.ops {
		if p, ok := op.(*Put); ok && span.Contains(p.Key) {
			return true
		}
	}
	return false
}

// countFirst checks that the number of keys is known for each large range that the transaction deletes. If some ranges
// have yet to be counted, it returns a single [*UncountedError] that lists them all.
func (r *request) countFirst() error {
	var spans []mvcc.Span
	for _, op := range r.ops {
		if d, ok := op.(*DeleteRange); ok && len(d.End) > 0 && !d.PrevKV && !r.needsListing(mvcc.SpanOf(d.Key, d.End)) {
			spans = append(spans, mvcc.SpanOf(d.Key, d.End))
		}
	}
	if countsOf(r.ctx) == nil {
		if fits, err := r.fitsListLimit(spans); fits || err != nil {
			return err
		}
	}
	var needed []*keyCount
	for _, span := range spans {
		spanCounts, _, err := r.lookUpCounts(mvcc.Selection{Span: span})
		if err != nil {
			return err
		}
		needed = append(needed, spanCounts...)
	}
	if len(needed) > 0 {
		return &UncountedError{needed}
	}
	return nil
}

// fitsListLimit reports whether the keys in spans are few enough to be deleted one by one. Each span belongs to one
// DeleteRange of the transaction. The limit applies to the whole transaction, so each of the remaining operations
// counts as one key.
func (r *request) fitsListLimit(spans []mvcc.Span) (bool, error) {
	remaining := r.s.limits.MaxListedKeys - (len(r.ops) - len(spans))
	for _, span := range spans {
		kvs, err := r.listWithLimit(&boundedContext{r.scanContext(), maxRangeScanChecks}, &DeleteRange{}, span, max(remaining, r.s.limits.MaxListedKeys/64))
		if errors.Is(err, errTooManyKeys) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		remaining -= len(kvs)
	}
	return true, nil
}

// deleteBulk uses a bulk delete to remove the keys that match sel, and returns their number. It returns an
// [*UncountedError] if the keys were not counted in advance.
func (r *request) deleteBulk(sel mvcc.Selection) (keys int64, err error) {
	needed, found, err := r.lookUpCounts(sel)
	if err != nil {
		return 0, err
	}
	if len(needed) > 0 {
		return 0, &UncountedError{needed}
	}
	for _, d := range found {
		r.addBulk(d)
		keys += d.Keys
	}
	return keys, nil
}

// lookUpCounts looks up how many keys match sel in each group. The first result lists the groups whose count is missing
// or too old. The second result holds a BulkDelete for each other group that has matching keys.
func (r *request) lookUpCounts(sel mvcc.Selection) (needed []*keyCount, found []*mvcc.BulkDelete, err error) {
	for _, seg := range r.s.state.StoresOf(sel.Span) {
		if sel.Lease != 0 && !r.s.scope.mayHoldLeaseKeys(sel.Lease, seg.Store.Group()) {
			continue
		}
		c := &keyCount{store: seg.Store, Selection: mvcc.Selection{Span: seg.Span, Lease: sel.Lease}}
		ok, err := r.recount(c, seg.Owns)
		switch {
		case err != nil:
			return nil, nil, err
		case !ok:
			needed = append(needed, c)
		case c.Keys > 0:
			found = append(found, &mvcc.BulkDelete{
				Keys: c.Keys, KeyBytes: c.KeyBytes, Lease: c.Lease, First: c.First, Last: c.Last,
			})
		}
	}
	return needed, found, nil
}

// recount updates c with the current number of keys to delete. It takes an earlier count from the request's context,
// and corrects it for the writes since then. It returns false if the earlier count is missing or too old.
// For the second argument, see mvcc.Segment.Owns.
func (r *request) recount(c *keyCount, owns func(key []byte) bool) (ok bool, err error) {
	if known := r.counts[c.id()]; known != nil {
		c.SelectionStats = known.SelectionStats
		return true, nil
	}
	before := countsOf(r.ctx)[c.id()]
	if before == nil {
		return false, nil
	}
	c.SelectionStats = before.SelectionStats
	c.attempts = before.attempts
	w := &r.s.w
	for _, d := range w.overlay.bulk {
		if d.Touches(c.Span) {
			return false, ErrDrain
		}
	}
	// Collect the keys that were written after revision c.Revision. Check the writes in flight before checking the
	// store, so that we cannot miss a write that is applied in between.
	keys := map[string]struct{}{}
	for _, k := range w.keysIn(c.Span) {
		if owns == nil || owns([]byte(k)) {
			keys[k] = struct{}{}
		}
	}
	if ok, err = c.store.ChangedSince(r.scanContext(), c.Span, c.Revision, c.recountLimit(), keys); !ok || err != nil {
		return false, err
	}
	for name := range keys {
		r.s.step()
		key := []byte(name)
		oldHead, existed, err := c.store.HeadAt(key, c.Revision)
		if errors.Is(err, mvcc.ErrCompacted) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		newHead, exists, err := w.head(key)
		if err != nil {
			return false, err
		}
		c.ApplyChange(c.Selection, key, oldHead, existed, newHead, exists)
	}
	// Cache the count for the rest of this request. This is safe because no other operation of the request writes to
	// the range of a bulk delete.
	if r.counts == nil {
		r.counts = Counts{}
	}
	r.counts[c.id()] = c
	return true, nil
}

// addBulk adds a bulk delete to the request's changes.
func (r *request) addBulk(d *mvcc.BulkDelete) {
	r.assumeRevision()
	d.Rev = mvcc.Revision{Main: r.main, Sub: r.sub}
	r.sub += d.Keys
	r.numBulk++
	r.changes = append(r.changes, change{main: r.main, key: d.First, v: r.tombstone(), bulk: d})
	r.size += changeBytes(d.First, d.Last)
	r.s.w.bulk = append(r.s.w.bulk, d)
}

// bulkInFlight is a BulkDelete whose log entry is not applied yet.
type bulkInFlight struct {
	*mvcc.BulkDelete
	entry uint64
}

// hasBulk reports whether there is a BulkDelete that is not applied yet.
func (w *workingState) hasBulk() bool { return len(w.bulk)+len(w.overlay.bulk) > 0 }

// deletedInBulk reports whether key is about to be removed by a bulk delete that is evaluated but not yet applied. mod
// is the key's mod revision. readHead fetches the key's metadata, and is called only for deletes that select keys by
// lease.
func (w *workingState) deletedInBulk(key []byte, mod int64, readHead func() (mvcc.Head, error)) (bool, error) {
	by := func(d *mvcc.BulkDelete) (bool, error) {
		if !d.Deletes(key, mvcc.Head{Mod: mod, Lease: d.Lease}) {
			return false, nil
		}
		if d.Lease == 0 {
			return true, nil
		}
		h, err := readHead()
		return err == nil && h.Lease == d.Lease, err
	}
	for _, d := range w.overlay.bulk {
		if deleted, err := by(d.BulkDelete); deleted || err != nil {
			return deleted, err
		}
	}
	for _, d := range w.bulk {
		if deleted, err := by(d); deleted || err != nil {
			return deleted, err
		}
	}
	return false, nil
}

// hides reports whether an unapplied BulkDelete covers the given version of key.
func (w *workingState) hides(key []byte, h mvcc.Head) bool {
	if !w.hasBulk() {
		return false
	}
	deleted, _ := w.deletedInBulk(key, h.Mod, func() (mvcc.Head, error) { return h, nil })
	return deleted
}
