package evaluate

import (
	"context"
	"errors"
	"maps"
	"runtime/debug"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// request holds the state of one request during its evaluation. Later requests see its changes only after
// request.commit.
type request struct {
	s   *stage
	ctx context.Context
	// head is the current revision, as the request sees it.
	head int64
	// compacted is the compacted revision, as the request sees it.
	compacted int64
	// main is the revision of the request's changes. It starts at 0. The first change of a key sets the field to a
	// provisional number, higher than any revision that the request can read. The final revision is assigned only on
	// success, so that failed requests leave no gaps.
	//
	// The field stays 0 for an [Import], whose changes bring their own revisions.
	main int64
	// jumpTo is the revision to which an [Import] advances the store, or 0.
	jumpTo  int64
	changes []change
	// size is the approximate encoded size of the changes.
	size int
	// answer tracks the size of a transaction's response. It grows as each op finishes.
	answer answerSize
	// used is the memory of the keys and values that the request has read and kept.
	used footprint
	// multiOp is set if the request has several ops, which see each other's changes.
	multiOp bool
	// deferredFilters holds the range reads whose results have yet to be filtered by revision (MinMod and so on). They
	// are filtered once the request has been assigned its final revision.
	deferredFilters []deferredFilter
	// sub is the sub-revision of the next change.
	sub int64
	// numBulk is the number of the request's BulkDeletes.
	numBulk int
	// ops lists the ops that a transaction runs, including nested ones. It is set only if the transaction might cause a
	// bulk delete.
	ops []Op
	// counts is a cache of the number of keys that each bulk delete in this request removes.
	counts Counts
	// deleted is the tombstone that all the request's deletions share.
	deleted *version
	// beforeChanges holds functions that write effects to the log entry, ahead of the request's puts and deletes. A
	// migration uses them to grant leases before keys are attached.
	beforeChanges []func(*mvcc.Effects)
	// afterChanges holds functions that write effects to the log entry, after the request's puts and deletes. Examples
	// of such effects are compactions and lease revocations.
	afterChanges []func(*mvcc.Effects)
	// leases maps the granted leases to true, and the revoked ones to false.
	leases  map[int64]bool
	compact int64
	// table is the name of the table of records that the request changes, if any (see [Records]).
	table string
	// version is that table's version after the request.
	version int64
}

// releaseChanges clears r.changes, and saves the slice for the next request to reuse.
func (r *request) releaseChanges() {
	if cap(r.changes) > maxReusedChanges {
		r.changes = r.s.changes[:cap(r.s.changes)] // Drop the grown buffer, and reuse the original one.
	}
	clear(r.changes)
	r.s.changes = r.changes[:0]
}

// takeRevision replaces the request's provisional revision with the final one, in the changes and in res.
//
// REQUIRES: the request can no longer fail. A failure would leave a gap in the revisions.
func (r *request) takeRevision(res *Result) {
	provisionalRev := r.main
	// NB: cfg.Next can return a stale revision if this member has just stopped being the sequencer. Take the maximum,
	// because a decreasing revision causes a panic. The exact value does not matter, because replicas will drop the
	// entry.
	r.main = max(r.s.cfg.Next(), provisionalRev)
	if r.main != provisionalRev {
		for i := range r.changes {
			r.changes[i].renumber(provisionalRev, r.main)
		}
	}
	r.setResultRevisions(res, provisionalRev)
	for _, l := range r.deferredFilters {
		l.finish()
	}
}

func (c *change) renumber(from, to int64) {
	c.main = to
	if c.bulk != nil {
		c.bulk.Rev.Main = to
	}
	if h := &c.v.head; h.Mod == from {
		h.Mod = to
		if h.Create == from {
			h.Create = to
		}
	}
}

// setResultRevisions corrects the revisions in res and its nested results. The evaluation used provisionalRev, but the
// final revision is r.main.
func (r *request) setResultRevisions(res *Result, provisionalRev int64) {
	switch {
	case res.Revision == provisionalRev:
		res.Revision = r.main
	case r.multiOp && res.Revision == r.head:
		// This op ran before the transaction changed anything. So its result gets the transaction's revision minus one.
		res.Revision = r.main - 1
	}
	if r.multiOp && r.main != provisionalRev {
		renumber(res.KVs, provisionalRev, r.main)
		renumber(res.PrevKVs, provisionalRev, r.main)
	}
	for i := range res.Responses {
		r.setResultRevisions(&res.Responses[i], provisionalRev)
	}
}

// renumber replaces provisionalRev with finalRev in kvs. Only the keys that the request itself wrote have
// provisionalRev.
func renumber(kvs []*mvccpb.KeyValue, provisionalRev, finalRev int64) {
	for _, kv := range kvs {
		if kv.ModRevision == provisionalRev {
			kv.ModRevision = finalRev
			if kv.CreateRevision == provisionalRev {
				kv.CreateRevision = finalRev
			}
		}
	}
}

type change struct {
	main, sub int64
	key       []byte
	// keyString is a string copy of the key, for map lookups.
	keyString   string
	v           *version
	leaseBefore int64
	// bulk is set if the change is a bulk delete. change.key is then the first deleted key.
	bulk *mvcc.BulkDelete
}

func (c *change) encode(e *mvcc.Effects) {
	switch {
	case c.bulk != nil:
		e.Bulk(c.bulk)
	case c.v.deleted:
		e.Delete(c.sub, c.key, c.leaseBefore)
	default:
		e.Put(c.sub, c.key, c.v.head, c.leaseBefore, c.v.value)
	}
}

// evaluate runs the request. A panic fails only this request.
func (r *request) evaluate(op Op) (res Result, err error) {
	defer func() {
		if r.s.yielding {
			// The evaluation was paused to let raft run, so any panic came from raft and not from this request. Let
			// such a panic propagate.
			return
		}
		if cause := recover(); cause != nil {
			if r.s.cfg.Panicked != nil {
				r.s.cfg.Panicked(op, cause, debug.Stack())
			}
			err = ErrInternal
		}
	}()
	err = r.run(op, &res)
	if limits := &r.s.limits; err == nil && r.size > limits.Bytes {
		err = limits.TooLarge
	}
	return res, err
}

// tombstone returns the deletion marker that all of the request's deleted keys share.
func (r *request) tombstone() *version {
	if r.deleted == nil {
		r.deleted = &version{deleted: true}
	}
	return r.deleted
}

// scanContext returns the context to use for scanning keys. Each call of its Err method gives raft a turn to run, so
// that a long scan does not delay heartbeats.
func (r *request) scanContext() context.Context {
	if r.s.cfg.OnYield == nil {
		return r.ctx
	}
	return yieldingContext{r.ctx, r.s}
}

type yieldingContext struct {
	context.Context
	s *stage
}

// Err implements context.Context.
func (c yieldingContext) Err() error {
	c.s.yield()
	return c.Context.Err()
}

// commit writes the request's effects, and makes its changes visible to later requests. These steps cannot be undone,
// so a panic here ends the process.
func (r *request) commit() {
	s := r.s
	in := &s.entries[len(s.entries)-1]
	for _, effect := range r.beforeChanges {
		effect(s.scope.core())
	}
	if n := len(r.changes); n > 0 {
		s.noteRevisions(in, r.changes[0].main, r.changes[n-1].main)
		if n > 1 {
			// Grow the buffer once for all the changes. For a single change, a plain append is cheaper.
			s.scope.grow(r.size)
		}
	}
	for i := range r.changes {
		s.step()
		c := &r.changes[i]
		s.scope.change(c)
		if c.bulk != nil {
			s.overlay.bulk = append(s.overlay.bulk, bulkInFlight{c.bulk, in.number})
			in.bulk = true
			continue
		}
		c.v.entry = in.number
		in.keys.add(c.keyString)
		s.overlay.put(c.keyString, c.v)
	}
	if r.jumpTo > s.newest {
		s.noteRevisions(in, r.jumpTo, r.jumpTo)
		s.scope.advanceRevision(r.jumpTo)
	}
	for _, effect := range r.afterChanges {
		effect(s.scope.core())
	}
	if len(r.leases) > 0 {
		r.commitLeases(in)
	}
	if r.table != "" {
		s.overlay.records[r.table] = recordsInFlight{r.version, in.number}
		in.tables = append(in.tables, r.table)
	}
	if r.compact != 0 {
		s.lastCompaction = r.compact
	}
}

func (r *request) commitLeases(in *entry) {
	for _, id := range slices.Sorted(maps.Keys(r.leases)) {
		r.s.overlay.leases[id] = leaseInFlight{r.leases[id], in.number}
		in.leases = append(in.leases, id)
		if !r.leases[id] {
			r.s.scope.revoked(id)
		}
	}
}

// currentRevision returns the revision of the request's changes. If the request has changed nothing so far, it returns
// the revision at which the request started.
func (r *request) currentRevision() int64 {
	if r.main != 0 {
		return r.main
	}
	return r.head
}

// change gives a key the new version v. Later ops of the same request see this version.
func (r *request) change(key []byte, v *version, leaseBefore int64) {
	r.assumeRevision()
	if !v.deleted {
		v.head.Mod = r.main
		if v.head.Create == 0 {
			v.head.Create = r.main
		}
	}
	r.add(change{main: r.main, sub: r.sub, key: key, keyString: string(key), v: v, leaseBefore: leaseBefore})
	r.sub++
}

// assumeRevision gives the request a provisional revision, unless it has one.
func (r *request) assumeRevision() {
	if r.main == 0 {
		r.main = max(r.head, r.s.base) + 1
	}
}

// add appends a change that already has its revision.
func (r *request) add(c change) {
	r.s.step()
	r.changes = append(r.changes, c)
	r.size += changeBytes(c.key, c.v.value)
	if r.multiOp {
		r.s.w.note(c.keyString, c.v)
	}
}

// changeBytes returns the approximate encoded size of a change.
func changeBytes(key, value []byte) int { return 24 + len(key) + len(value) }

// setLeaseExists marks the given lease as granted or revoked by the request.
func (r *request) setLeaseExists(id int64, granted bool) {
	if r.leases == nil {
		r.leases = map[int64]bool{}
	}
	r.leases[id] = granted
}

func (r *request) leaseExists(id int64) bool {
	if exists, ok := r.leases[id]; ok {
		return exists
	}
	return r.s.leaseExists(id)
}

// ErrInternal means that a bug made the evaluation fail. The request had no effect.
var ErrInternal = errors.New("evaluate: the request failed with an internal error; nothing was changed")
