package evaluate

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A request may delete any number of keys. Its evaluation must still be short, because other requests wait for it. So
// evaluation deletes at most Limits.Listed keys one by one. A larger delete is logged as a range or a lease
// (mvcc.BulkDelete). It still needs the number of its keys, so they are counted outside of evaluation:
//
//  1. Do returns an UncountedError. The request had no effect.
//  2. The caller counts the keys (UncountedError.Count) while the group serves other requests. It
//     then retries with the counts in the context.
//  3. Evaluation corrects the counts for any changes made meanwhile, and produces the BulkDelete.
//
// If too much has changed meanwhile, the request starts over. The next count usually reads only those changes, so it is
// faster and falls less far behind. Later attempts also tolerate more changes (keyCount.recountLimit).

// UncountedError is returned for a request that deletes many keys. The request had no effect. The caller must call
// Count, and retry with the resulting counts.
type UncountedError struct{ need []*keyCount }

// Error implements error.
func (*UncountedError) Error() string { return "evaluate: the keys to delete must be counted first" }

// keyCount holds the number of keys that an [mvcc.Selection] matches in one group's store.
type keyCount struct {
	store *mvcc.Store
	mvcc.Selection
	// Selected holds the number of keys, and the revision at which they were counted. Selected.At is 0 until the keys
	// have been counted.
	mvcc.Selected
	// attempts is the number of times that UncountedError.Count has counted these keys.
	attempts int
}

// recountLimit returns how many changes a bulk delete tolerates between the counting of its keys and its evaluation.
// If there are more changes, the keys must be counted again. The limit grows after repeated attempts, so that a steady
// stream of writes does not starve the delete.
func (c *keyCount) recountLimit() int {
	const freeAttempts, maxDoublings = 4, 5
	return maxRecounted << min(max(c.attempts-freeAttempts, 0), maxDoublings)
}

// selectionID identifies the keys that a bulk delete selects in one group, by range and optional lease.
type selectionID struct {
	group mvcc.GroupID
	lease int64
	start string
	// end is the span's end key, or "\x00" if the span has no upper bound. This is unambiguous, because no bounded span
	// ends at "\x00".
	end string
}

func (c *keyCount) name() selectionID {
	k := selectionID{c.store.Group(), c.Lease, string(c.Span.Key), string(c.Span.End)}
	if c.Span.End == nil {
		k.end = "\x00"
	}
	return k
}

// Counts holds the number of keys that each bulk delete of one request would delete, by group.
type Counts map[selectionID]*keyCount

type countsKey struct{}

// With returns a child of ctx that carries the key counts c. Pass that context when retrying the request.
func (c Counts) With(ctx context.Context) context.Context {
	return context.WithValue(ctx, countsKey{}, c)
}

func countsOf(ctx context.Context) Counts {
	counts, _ := ctx.Value(countsKey{}).(Counts)
	return counts
}

// Count counts the keys that the failed request would delete. Pass the result to the retry with [Counts.With]. If ctx
// carries counts from an earlier attempt, Count keeps those that need no update.
func (u *UncountedError) Count(ctx context.Context) (Counts, error) {
	counts := Counts{}
	maps.Copy(counts, countsOf(ctx))
	for _, c := range u.need {
		n, err := c.count(ctx)
		if errors.Is(err, mvcc.ErrUnsettled) {
			// The store cannot count these keys now. The request will ask for the count again when it is retried.
			continue
		}
		if err != nil {
			return nil, err
		}
		counts[c.name()] = &keyCount{c.store, c.Selection, n, c.attempts + 1}
	}
	return counts, nil
}

// Unsettled reports whether a group could not count the keys that the request deletes, because the group was applying a
// large write or a compaction. If so, the caller should pause before it retries the request.
//
// REQUIRES: counts is the result of u.Count(ctx).
func (u *UncountedError) Unsettled(ctx context.Context, counts Counts) bool {
	before := countsOf(ctx)
	return slices.ContainsFunc(u.need, func(c *keyCount) bool { return counts[c.name()] == before[c.name()] })
}

func (c *keyCount) count(ctx context.Context) (mvcc.Selected, error) {
	if c.At != 0 {
		if n, ok, err := c.store.Reselect(ctx, c.Selection, c.Selected); ok || err != nil {
			return n, err
		}
	}
	return c.store.Select(ctx, c.Selection)
}

const (
	// maxRecounted is the maximum number of changes that request.recount examines to update an earlier count of keys.
	// If there are more changes, the caller must count the keys again. The limit grows after repeated attempts (see
	// recountLimit).
	maxRecounted = 4096
	// maxBulk is the maximum number of BulkDeletes in one request.
	maxBulk = 256
	// maxScanChecks limits the scan that finds the keys to delete, by the number of times that the scan checks its
	// context. There is one check every 1024 rows, so the scan gives up after about 17,000 rows (see boundedContext). A
	// limit on the keys found would not be enough, because the scan may have to skip many deleted keys that are still
	// on disk.
	maxScanChecks = 16
)

// errMany means that there are too many keys to delete one by one.
var errMany = errors.New("evaluate: too many keys to delete one by one")

// listAllowance returns how many more keys the request may delete individually instead of by a BulkDelete. It returns
// -1 if there is no limit.
func (r *request) listAllowance() int {
	if r.s.limits.Listed == 0 {
		return -1
	}
	// Limits.Listed is the number of keys that a log entry may name, and each change so far has used up one of them.
	// But allow a few keys even beyond that limit. Otherwise every further range, however small, would become a
	// BulkDelete.
	return max(r.s.limits.Listed-len(r.changes), r.s.limits.Listed/64)
}

// boundedContext is a context that aborts a scan with errMany after a fixed number of calls of Err.
type boundedContext struct {
	context.Context
	steps int
}

// Err implements context.Context.
func (c *boundedContext) Err() error {
	if c.steps--; c.steps < 0 {
		return errMany
	}
	return c.Context.Err()
}

// mustList reports whether the keys in span must be deleted one by one instead of by a bulk delete. That is the
// case if the request also changes a key in span, or already has maxBulk bulk deletes.
func (r *request) mustList(span mvcc.Span) bool {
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

// countFirst checks whether keys must be counted before the transaction can run, as for a DeleteRange of many keys. If
// so, it returns one [*UncountedError] that lists all missing counts.
func (r *request) countFirst() error {
	var spans []mvcc.Span
	for _, op := range r.ops {
		if d, ok := op.(*DeleteRange); ok && len(d.End) > 0 && !d.PrevKV && !r.mustList(mvcc.SpanOf(d.Key, d.End)) {
			spans = append(spans, mvcc.SpanOf(d.Key, d.End))
		}
	}
	if countsOf(r.ctx) == nil {
		if few, err := r.areFew(spans); few || err != nil {
			return err
		}
	}
	var need []*keyCount
	for _, span := range spans {
		more, _, err := r.lookUpCounts(mvcc.Selection{Span: span})
		if err != nil {
			return err
		}
		need = append(need, more...)
	}
	if len(need) > 0 {
		return &UncountedError{need}
	}
	return nil
}

// areFew reports whether the keys in spans are few enough to delete one by one. The request's other ops count toward
// the limit too.
func (r *request) areFew(spans []mvcc.Span) (bool, error) {
	left := r.s.limits.Listed - (len(r.ops) - len(spans))
	for _, span := range spans {
		kvs, err := r.listSome(&boundedContext{r.scanContext(), maxScanChecks}, &DeleteRange{}, span, max(left, r.s.limits.Listed/64))
		if errors.Is(err, errMany) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		left -= len(kvs)
	}
	return true, nil
}

// deleteBulk bulk-deletes the keys that match sel, and returns their number. It does not count them itself, because
// that would be too slow here. Instead, the first attempt deletes nothing and returns an [*UncountedError]. The caller
// of [stage.Do] then counts the keys, and retries with the counts.
func (r *request) deleteBulk(sel mvcc.Selection) (keys int64, err error) {
	need, found, err := r.lookUpCounts(sel)
	if err != nil {
		return 0, err
	}
	if len(need) > 0 {
		return 0, &UncountedError{need}
	}
	for _, d := range found {
		r.addBulk(d)
		keys += d.Keys
	}
	return keys, nil
}

// lookUpCounts finds the number of keys that sel matches in each store. It does not scan the keys, but relies on the
// counts that the caller of Do passes when it retries the request. lookUpCounts returns two lists:
//   - the counts that are missing or too old. The request must ask for them with an [*UncountedError].
//   - a BulkDelete for each store that is known to have matching keys, in key order.
func (r *request) lookUpCounts(sel mvcc.Selection) (need []*keyCount, found []*mvcc.BulkDelete, err error) {
	for _, seg := range r.s.state.StoresOf(sel.Span) {
		if sel.Lease != 0 && !r.s.scope.mayHoldLeaseKeys(sel.Lease, seg.Store.Group()) {
			continue
		}
		c := &keyCount{store: seg.Store, Selection: mvcc.Selection{Span: seg.Span, Lease: sel.Lease}}
		ok, err := r.recount(c)
		switch {
		case err != nil:
			return nil, nil, err
		case !ok:
			need = append(need, c)
		case c.Keys > 0:
			found = append(found, &mvcc.BulkDelete{
				Keys: c.Keys, KeyBytes: c.KeyBytes, Lease: c.Lease, First: c.First, Last: c.Last,
			})
		}
	}
	return need, found, nil
}

// recount stores in c the number of keys that a bulk delete removes, without scanning them all. It starts from the
// count of an earlier attempt at the request, and adjusts that count for later changes.
//
// If the earlier count is missing or cannot be adjusted, ok is false and the caller must count the keys again.
func (r *request) recount(c *keyCount) (ok bool, err error) {
	if known := r.counts[c.name()]; known != nil {
		c.Selected = known.Selected
		return true, nil
	}
	before := countsOf(r.ctx)[c.name()]
	if before == nil {
		return false, nil
	}
	c.Selected, c.attempts = before.Selected, before.attempts
	w := &r.s.w
	for _, d := range w.overlay.bulk {
		if d.Touches(c.Span) {
			return false, ErrDrain
		}
	}
	// Find the keys that changed since the count. Look at the changes in flight first, and at the store second. A
	// change that is applied in between then shows up at least once (see workingState.scan).
	keys := map[string]struct{}{}
	for _, k := range w.keysIn(c.Span) {
		keys[k] = struct{}{}
	}
	if ok, err = c.store.ChangedSince(r.scanContext(), c.Span, c.At, c.recountLimit(), keys); !ok || err != nil {
		return false, err
	}
	for name := range keys {
		r.s.step()
		key := []byte(name)
		was, there, err := c.store.HeadAt(key, c.At)
		if errors.Is(err, mvcc.ErrCompacted) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		now, is, err := w.head(key)
		if err != nil {
			return false, err
		}
		c.Change(c.Selection, key, was, there, now, is)
	}
	// Cache the count for the rest of the request. The count cannot become stale: a request that also changes a key in
	// the range deletes the range key by key instead (see mustList).
	if r.counts == nil {
		r.counts = Counts{}
	}
	r.counts[c.name()] = c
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

// deletedInBulk reports whether an unapplied BulkDelete removes the version of key that was written at revision mod.
// Some bulk deletes remove only the keys of one lease. For those, it calls readHead to learn the key's lease.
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
