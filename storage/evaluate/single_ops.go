package evaluate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func (r *request) run(op Op, res *Result) error {
	switch op := op.(type) {
	case *Put:
		if err := r.checkPut(op); err != nil {
			return err
		}
		return r.put(op, res)
	case *DeleteRange:
		return r.deleteRange(op, res)
	case *Range:
		if err := r.checkRange(op); err != nil {
			return err
		}
		return r.readRange(op, res)
	case *Txn:
		return r.txn(op, res)
	case *Compact:
		return r.runCompact(op, res)
	case *LeaseGrant:
		return r.grant(op, res)
	case *LeaseRevoke:
		return r.revoke(op, res)
	case *LeaseCheckpoint:
		return r.checkpoint(op, res)
	case *Records:
		return r.records(op, res)
	case *Import:
		return r.importChanges(r.ctx, op, res)
	default:
		return fmt.Errorf("evaluate: unknown request %T", op)
	}
}

func (r *request) checkPut(p *Put) error {
	if p.Lease != 0 {
		if err := r.s.scope.mayAttach(p.Lease); err != nil {
			return err
		}
	}
	if p.IgnoreValue || p.IgnoreLease {
		if _, ok, err := r.s.w.head(p.Key); err != nil || !ok {
			return cmp.Or(err, ErrKeyNotFound)
		}
	}
	return nil
}

func (r *request) put(p *Put, res *Result) error {
	var before mvcc.Head
	var ok bool
	value := p.Value
	if p.PrevKV || p.IgnoreValue {
		kv, err := r.previous(p.Key)
		if err != nil {
			return err
		}
		if ok = kv != nil; ok {
			before = mvcc.Head{Create: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease}
			if p.PrevKV {
				res.PrevKVs = []*mvccpb.KeyValue{kv}
			}
			if p.IgnoreValue {
				value = kv.Value
			}
		}
	} else {
		var err error
		if before, ok, err = r.s.w.head(p.Key); err != nil {
			return err
		}
	}
	if !ok && (p.IgnoreValue || p.IgnoreLease) {
		return ErrKeyNotFound // The same transaction has deleted the key.
	}
	v := &version{value: value, head: mvcc.Head{Create: before.Create, Version: before.Version + 1, Lease: p.Lease}}
	if p.IgnoreLease {
		v.head.Lease = before.Lease
	}
	r.change(p.Key, v, before.Lease)
	res.Revision = r.main
	return nil
}

// previous returns the key's version before a put or a delete, or nil if the key does not exist.
func (r *request) previous(key []byte) (*mvccpb.KeyValue, error) {
	kv, err := r.s.w.get(key)
	if err == nil && kv != nil {
		err = r.used.grow(r.ctx, kvFootprint(kv))
	}
	if err != nil {
		return nil, err
	}
	return kv, checkContextIfLarge(r.scanContext(), kv)
}

func (r *request) deleteRange(d *DeleteRange, res *Result) error {
	if len(d.End) == 0 {
		return r.deleteKey(d, res)
	}
	kvs, err := r.list(d)
	if errors.Is(err, errTooManyKeys) {
		if res.Deleted, err = r.deleteBulk(mvcc.Selection{Span: mvcc.SpanOf(d.Key, d.End)}); err == nil {
			res.Revision = r.currentRevision()
		}
		return err
	}
	if err != nil {
		return r.withEstimate(err, &r.s.w, &Range{Key: d.Key, End: d.End, KeysOnly: !d.PrevKV})
	}
	r.changes = slices.Grow(r.changes, len(kvs))
	for _, kv := range kvs {
		r.delete(kv, d.PrevKV, res)
	}
	res.Revision = r.currentRevision()
	return nil
}

// list returns the keys of a range, or errTooManyKeys if there are too many to delete one by one.
func (r *request) list(d *DeleteRange) ([]*mvccpb.KeyValue, error) {
	span := mvcc.SpanOf(d.Key, d.End)
	if maxKeys := r.listAllowance(); maxKeys >= 0 && !d.PrevKV {
		// Try to list the keys, and give up with errTooManyKeys if there are too many. Skip this scan if the context
		// carries key counts, because that means an earlier attempt of this request already found too many keys.
		kvs := []*mvccpb.KeyValue(nil)
		err := errTooManyKeys
		if countsOf(r.ctx) == nil {
			kvs, err = r.listWithLimit(&boundedContext{r.scanContext(), maxRangeScanChecks}, d, span, maxKeys)
		}
		if !errors.Is(err, errTooManyKeys) || !r.needsListing(span) {
			return kvs, err
		}
	}
	return r.listWithLimit(r.scanContext(), d, span, math.MaxInt)
}

func (r *request) listWithLimit(ctx context.Context, d *DeleteRange, span mvcc.Span, maxKeys int) (kvs []*mvccpb.KeyValue, err error) {
	cur, err := r.s.w.scan(ctx, span)
	if err != nil {
		return nil, err
	}
	defer func() { _ = cur.Close() }()
	size := r.size
	answer := r.answer
	for cur.Next() {
		if len(kvs) == maxKeys {
			return nil, errTooManyKeys
		}
		kv, err := readKV(ctx, cur, !d.PrevKV)
		if err != nil {
			return nil, err
		}
		kvs = append(kvs, kv)
		if err := r.used.grow(r.ctx, kvFootprint(kv)); err != nil {
			return nil, err
		}
		// Stop as soon as the change is too large.
		if size += changeBytes(kv.Key, nil); size > r.s.limits.Bytes {
			return nil, r.s.limits.TooLarge
		}
		// The limit on an answer's size does not apply to a single previous value, just as for a put.
		if d.PrevKV && answer.grow(r.ctx, kvBytes(kv)) != nil && len(kvs) > 1 {
			return nil, ErrAnswerTooLong
		}
	}
	return kvs, cur.Err()
}

func (r *request) deleteKey(d *DeleteRange, res *Result) error {
	if d.PrevKV {
		kv, err := r.previous(d.Key)
		if err != nil {
			return err
		}
		if kv != nil {
			r.delete(kv, true, res)
		}
	} else {
		h, ok, err := r.s.w.head(d.Key)
		if err != nil {
			return err
		}
		if ok {
			r.delete(&mvccpb.KeyValue{Key: d.Key, Lease: h.Lease}, false, res)
		}
	}
	res.Revision = r.currentRevision()
	return nil
}

func (r *request) delete(kv *mvccpb.KeyValue, prev bool, res *Result) {
	r.change(kv.Key, r.tombstone(), kv.Lease)
	res.Deleted++
	if prev {
		res.PrevKVs = append(res.PrevKVs, kv)
	}
}

// checkRange checks that a Range in a transaction asks for a readable revision.
func (r *request) checkRange(g *Range) error {
	if err := checkRange(g, r.head, r.compacted); err != nil {
		return err
	}
	// A read at an explicit revision sees only applied changes. If changes up to that revision are in flight, return
	// ErrDrain, so that the request is retried once they are applied.
	if g.Revision > 0 && r.s.hasInflightUpTo(g.Revision) {
		return ErrDrain
	}
	return nil
}

func checkRange(g *Range, head, compacted int64) error {
	if compacted == 0 {
		compacted = -1 // As in etcd, a read at revision -1 is allowed until the first compaction.
	}
	switch {
	case g.Revision == 0:
		return nil
	case g.Revision > head:
		return mvcc.ErrFutureRevision
	case g.Revision < compacted:
		return mvcc.ErrCompacted
	}
	return nil
}

func (r *request) readRange(g *Range, res *Result) error {
	var src source = &r.s.w
	if g.Revision > 0 {
		src = revisionView{r.s.state, g.Revision}
	}
	if r.main != 0 && max(g.MinMod, g.MaxMod, g.MinCreate, g.MaxCreate) >= r.main {
		r.deferredFilters = append(r.deferredFilters, deferredFilter{g, res})
		g = r.relaxFilters(g)
	}
	out, err := runRange(r.scanContext(), src, g, &r.used)
	if err != nil {
		return r.withEstimate(err, src, g)
	}
	*res = out
	res.Revision = r.currentRevision()
	return nil
}

// deferredFilter holds a transaction's Range and its result. Revision filters such as MinMod are applied to the result
// later, once the transaction's own revision is known.
type deferredFilter struct {
	op  *Range
	res *Result
}

// relaxFilters returns a copy of g with relaxed MinMod and MinCreate filters, which let through the keys that this
// request has written. Those keys cannot be filtered yet, because their final revision is unknown.
// [deferredFilter.finish] filters them later.
func (r *request) relaxFilters(g *Range) *Range {
	relaxed := *g
	relaxed.MinMod = min(g.MinMod, r.main)
	relaxed.MinCreate = min(g.MinCreate, r.main)
	if g.Limit > 0 {
		// The keys that this request has written might be filtered out later. Read one extra key for each of them, so
		// that enough keys remain to fill g.Limit.
		relaxed.Limit += int64(len(r.changes))
	}
	return &relaxed
}

// finish filters the Range's result, and then enforces the Range's limit. The filters compare revisions, so finish must
// run after the request's own writes have received their final revision.
func (f *deferredFilter) finish() {
	res := f.res
	res.KVs = slices.DeleteFunc(res.KVs, func(kv *mvccpb.KeyValue) bool { return !matchesFilters(f.op, kv) })
	if limit := f.op.Limit; limit > 0 && int64(len(res.KVs)) > limit {
		res.KVs = res.KVs[:limit]
		res.More = true
	}
}

func (r *request) runCompact(c *Compact, res *Result) error {
	switch {
	case c.Revision <= r.compacted:
		return mvcc.ErrCompacted
	case c.Revision > r.head:
		return mvcc.ErrFutureRevision
	}
	r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.Compact(c.Revision) })
	r.compact = c.Revision
	res.Revision = r.currentRevision()
	return nil
}

func (r *request) grant(g *LeaseGrant, res *Result) error {
	if g.ID == 0 {
		return errors.New("evaluate: cannot grant a lease without an ID")
	}
	var err error
	if res.TTL, err = lease.GrantTTL(g.TTL, r.s.cfg.MinTTL); err != nil {
		return err
	}
	if r.s.leaseExists(g.ID) {
		return lease.ErrExists
	}
	ttl := res.TTL
	r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.LeaseGrant(g.ID, ttl) })
	r.setLeaseExists(g.ID, true)
	res.Revision = r.currentRevision()
	return nil
}

type dueKey struct{}

// OnlyIfDue returns a context that restricts a [LeaseRevoke] or a [LeaseCheckpoint] to leases that are due. The
// evaluator calls isDue with each lease's ID, and treats the lease as missing if the result is false.
func OnlyIfDue(ctx context.Context, isDue func(id int64) bool) context.Context {
	return context.WithValue(ctx, dueKey{}, isDue)
}

// isNotDue reports whether [OnlyIfDue] excludes the lease from the request.
func (r *request) isNotDue(id int64) bool {
	isDue, ok := r.ctx.Value(dueKey{}).(func(int64) bool)
	// isDue knows only applied leases. If a grant is in flight, the ID belongs to a new lease.
	return ok && (r.s.overlay.leases[id].exists || !isDue(id))
}

// revoke deletes the lease's keys, in key order, and then the lease.
func (r *request) revoke(g *LeaseRevoke, res *Result) error {
	if !r.s.leaseExists(g.ID) || r.isNotDue(g.ID) {
		return lease.ErrNotFound
	}
	if err := r.s.scope.mayRevoke(g.ID); err != nil {
		return err
	}
	keys, err := r.boundedLeaseKeys(g.ID)
	if errors.Is(err, errTooManyKeys) {
		_, err = r.deleteBulk(mvcc.Selection{Lease: g.ID})
	}
	if err != nil {
		return err
	}
	r.changes = slices.Grow(r.changes, len(keys))
	for _, key := range keys {
		r.change(key, r.tombstone(), g.ID)
	}
	r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.LeaseRevoke(g.ID) })
	r.setLeaseExists(g.ID, false)
	res.Revision = r.currentRevision()
	return nil
}

// boundedLeaseKeys is like leaseKeys, but returns errTooManyKeys if there are too many keys to delete one by one.
func (r *request) boundedLeaseKeys(id int64) ([][]byte, error) {
	maxKeys := r.listAllowance()
	switch {
	case maxKeys < 0:
		return r.leaseKeys(r.scanContext(), id, maxKeys)
	case countsOf(r.ctx) != nil:
		// The context carries key counts only if an earlier attempt at this request found too many keys.
		return nil, errTooManyKeys
	default:
		return r.leaseKeys(&boundedContext{r.scanContext(), maxScanChecks}, id, maxKeys)
	}
}

// leaseKeys returns the keys of a lease, or errTooManyKeys if their number exceeds limit. A limit of -1 means no limit.
func (r *request) leaseKeys(ctx context.Context, id int64, limit int) ([][]byte, error) {
	w := &r.s.w
	keys, err := r.s.state.AttachedKeys(ctx, id, limit+1)
	if err != nil {
		return nil, err
	}
	if limit >= 0 && len(keys) > limit {
		return nil, errTooManyKeys
	}
	keys = slices.DeleteFunc(keys, func(k []byte) bool {
		if w.unapplied(k) != nil {
			return true
		}
		if len(w.overlay.bulk) == 0 || err != nil {
			return false
		}
		var exists bool
		_, exists, err = w.head(k)
		return !exists
	})
	if err != nil {
		return nil, err
	}
	for k := range r.s.overlay.keysByLease[id] {
		if _, isOwn := w.own[k]; !isOwn && (!w.hasBulk() || !w.unapplied([]byte(k)).deleted) {
			keys = append(keys, []byte(k))
		}
	}
	for k, v := range r.s.w.own {
		if !v.deleted && v.head.Lease == id {
			keys = append(keys, []byte(k))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys, nil
}

func (r *request) checkpoint(g *LeaseCheckpoint, res *Result) error {
	for _, l := range g.Remaining {
		if !r.isNotDue(l.ID) {
			r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.LeaseCheckpoint(l.ID, l.Seconds) })
		}
	}
	res.Revision = r.currentRevision()
	return nil
}

// ErrRecordsChanged means that a [Records] request is based on an outdated version of its table. The caller should read
// the table again.
var ErrRecordsChanged = errors.New("evaluate: cluster data (such as users or alarms) was modified concurrently")

func (r *request) records(c *Records, res *Result) error {
	version, ok := r.s.overlay.records[c.Table]
	if !ok {
		if r.s.recordsVersion == nil {
			return errors.New("evaluate: a multi-group request cannot change records such as users or alarms")
		}
		var err error
		if version.version, err = r.s.recordsVersion(c.Table); err != nil {
			return err
		}
	}
	if version.version != c.Version {
		return ErrRecordsChanged
	}
	r.afterChanges = append(r.afterChanges, func(e *mvcc.Effects) { e.Records(c.Table, c.Version+1, c.Writes) })
	r.table = c.Table
	r.version = c.Version + 1
	res.Revision = r.currentRevision()
	return nil
}

// ErrKeyNotFound means that a put with ignore_value or ignore_lease found no key.
var ErrKeyNotFound = errors.New("evaluate: key not found")
