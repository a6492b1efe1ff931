package evaluate

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A delete of more than Limits.Listed keys becomes a bulk delete, which needs the number of its keys. Counting them
// during evaluation would hold up other requests, so:
//
//  1. Do returns an UncountedError.
//  2. The caller counts the keys while the group serves other requests, and retries with the counts.
//  3. Evaluation corrects the counts for any changes made meanwhile.
//
// If too much has changed, the request starts over. The next count is faster, because it usually reads only the
// changes.

// UncountedError is returned for a request that deletes many keys. The request had no effect. The caller must call
// Count, and retry with the resulting counts.
type UncountedError struct{ need []*keyCount }

// Error implements error.
func (*UncountedError) Error() string { return "evaluate: the keys to delete must be counted first" }

// keyCount holds the number of keys that an [mvcc.Selection] matches in one group's store.
type keyCount struct {
	store *mvcc.Store
	mvcc.Selection
	// Selected holds the count and its revision. Selected.At is 0 until the keys have been counted.
	mvcc.Selected
	// attempts is the number of times that UncountedError.Count has counted these keys.
	attempts int
}

// recountLimit returns how many changes may occur before the keys must be counted again. It grows with repeated
// attempts, so that steady writes do not starve the delete.
func (c *keyCount) recountLimit() int {
	const freeAttempts, maxDoublings = 4, 5
	return maxRecounted << min(max(c.attempts-freeAttempts, 0), maxDoublings)
}

// selectionID identifies the keys that a bulk delete selects in one group, by range and optional lease.
type selectionID struct {
	group mvcc.GroupID
	lease int64
	start string
	// end is "\x00" if the span has no upper bound. No bounded span ends there.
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

// Count counts the keys that the request would delete. The result includes any earlier counts in ctx. Pass it to the
// retry with [Counts.With].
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

// Unsettled reports whether a large write or a compaction kept a group from counting its keys. If so, the caller should
// pause before it retries.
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
	// maxRecounted is the initial value of [keyCount.recountLimit].
	maxRecounted = 4096
	// maxBulk is the maximum number of BulkDeletes in one request.
	maxBulk = 256
	// maxScanChecks limits a delete's scan to about 17,000 rows (one [boundedContext] check per 1024 rows). It limits
	// rows rather than keys, because the scan may skip many tombstones.
	maxScanChecks = 16
)

// errMany means that there are too many keys to delete one by one.
var errMany = errors.New("evaluate: too many keys to delete one by one")

// listAllowance returns how many more keys the request may delete one by one, or -1 if there is no limit.
func (r *request) listAllowance() int {
	if r.s.limits.Listed == 0 {
		return -1
	}
	// Always allow a few keys, so that a small range does not become a bulk delete.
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

// mustList reports whether the keys in span must be deleted one by one: the request also changes one of them, or has
// too many bulk deletes.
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

// countFirst returns one [*UncountedError] for all the counts that the transaction lacks, or nil if it lacks none.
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

// deleteBulk bulk-deletes the keys that match sel, and returns their number. It returns an [*UncountedError] if they
// must be counted first.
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

// lookUpCounts looks up how many keys sel matches in each store. need lists the counts that are missing or too old.
// found has a BulkDelete for each store with matching keys, in key order.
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

// recount sets c to the count from an earlier attempt, corrected for later changes. If ok is false, the keys must be
// counted again.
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
	// Find the keys that changed since the count. Read the changes in flight before the store, or a change applied in
	// between would be missed.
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
	// The count stays valid, because the request makes no other change in the range (see mustList).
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

// deletedInBulk reports whether an unapplied BulkDelete removes the version of key at revision mod. It calls readHead
// only if it needs the key's lease.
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
