package evaluate

import (
	"context"
	"fmt"
	"maps"
	"math"
	"runtime/debug"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Reader reads a state at revisions that no longer change. *mvcc.Store and *keyspace.Space implement it. The
// caller must not modify the KeyValues that a Reader or its cursors return.
type Reader interface {
	// Get returns the key at revision rev, or nil if it does not exist.
	Get(key []byte, rev int64) (*mvccpb.KeyValue, error)
	Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error)
	// KnownCount returns the cached number of keys in span. With the cache, a paginated list counts its keys only once.
	KnownCount(span mvcc.Span, rev int64) (int64, bool)
	// NoteCount records that span has n keys at revision rev, in the cache that KnownCount reads.
	NoteCount(span mvcc.Span, rev, n int64)
	Compacted() int64
}

// State is the applied state on which evaluation is based.
type State interface {
	Reader
	// Revision returns the greatest applied revision.
	Revision() int64
	// Head, Latest and ScanLatest read the newest applied state.
	Head(key []byte) (mvcc.Head, bool, error)
	Latest(key []byte) (*mvccpb.KeyValue, error)
	ScanLatest(ctx context.Context, span mvcc.Span) (*mvcc.Scanner, error)
	// AttachedKeys returns up to limit keys of a lease, in order. A limit of 0 means no limit.
	AttachedKeys(ctx context.Context, id int64, limit int) ([][]byte, error)
	// StoresOf returns the stores that hold the keys of a span, in key order.
	StoresOf(span mvcc.Span) []mvcc.Segment
}

// scope abstracts the differences between single-group and multi-group evaluation: which leases a request may
// touch, and where its effects go.
type scope interface {
	// mayAttach returns an error unless key may be attached to the lease.
	mayAttach(lease int64, key []byte) error
	// mayRevoke returns an error if the lease may not be revoked.
	// REQUIRES: the lease exists.
	mayRevoke(lease int64) error
	// change encodes the effect of a change. Calls are in revision order.
	change(c *change)
	// grow reserves space for changes of the given size.
	grow(bytes int)
	// advanceRevision advances the revision to main without a change.
	advanceRevision(main int64)
	// core returns the buffer for effects on leases, compaction and records.
	core() *mvcc.Effects
	// revoked is called after the effect that revokes the lease has been encoded.
	revoked(lease int64)
	// mayHoldLeaseKeys reports whether the group might hold keys of the lease.
	mayHoldLeaseKeys(lease int64, group mvcc.GroupID) bool
}

// stage evaluates requests one after another. It holds the applied state, the changes in flight, and the
// changes of the entry being built.
type stage struct {
	cfg   Config
	state State
	// recordsVersion returns the version of a table of records. It is nil for a MultiGroup.
	recordsVersion func(table string) (int64, error)
	// steps counts the keys processed since the last call of Config.Meanwhile.
	steps int
	// yieldInterval is the number of keys between two calls of Config.Meanwhile.
	yieldInterval int
	// yielding is set during a call of Config.Meanwhile.
	yielding bool
	scope    scope
	// limits applies to the requests of the entry being built.
	limits Limits

	overlay overlay
	w       workingState
	// newest is the greatest revision that the state has applied or that this stage has assigned. In a MultiGroup,
	// newest ignores applied revisions that clients cannot see yet.
	newest int64
	// base is the greatest revision that any group had applied at MultiGroup.Begin. It is 0 for an Evaluator.
	base int64
	// lastCompaction is the revision of the last compaction that this stage evaluated, or 0.
	lastCompaction int64
	// lastEntry is the number of the newest entry.
	lastEntry uint64
	// entries holds the entries in flight, followed by the entry being built.
	entries []entry
	// changes is a buffer that requests reuse.
	changes []change
}

// entry records what a log entry has added to the overlay.
type entry struct {
	number uint64
	// first is the entry's lowest revision, or 0.
	first  int64
	keys   keyRuns
	leases []int64
	tables []string
	// bulk is set if the entry has BulkDeletes.
	bulk bool
}

func (s *stage) init(sc scope) {
	s.scope, s.yieldInterval = sc, defaultYieldInterval
	s.overlay = newOverlay()
	s.w = workingState{
		state: s.state, overlay: &s.overlay, entries: &s.entries,
		own: map[string]*version{}, tombstone: &version{deleted: true},
	}
	if s.cfg.Compacted == nil {
		s.cfg.Compacted = s.state.Compacted
	}
	s.reset()
}

func (s *stage) reset() {
	s.overlay.reset()
	s.w.heads.reset()
	s.entries = s.entries[:0]
	s.newest = s.state.Revision()
	s.lastCompaction = 0
}

func (s *stage) begin() {
	s.lastEntry++
	s.entries = append(s.entries, entry{number: s.lastEntry})
	s.limits = Limits{Bytes: math.MaxInt}
	if s.cfg.Limits != nil {
		s.limits = s.cfg.Limits()
	}
}

// maxReusedChanges is the capacity limit for reusing the buffer stage.changes. A larger buffer is dropped.
const maxReusedChanges = 128

// defaultYieldInterval is the number of keys processed between two calls of Config.Meanwhile. Processing them takes a
// fraction of a millisecond.
const defaultYieldInterval = 256

// SetYieldInterval sets the number of keys between two calls of Config.Meanwhile.
func (s *stage) SetYieldInterval(n int) { s.yieldInterval = n }

// step counts one key of a long operation, and calls Config.Meanwhile when it is due.
func (s *stage) step() {
	if s.steps++; s.steps >= s.yieldInterval {
		s.steps = 0
		if s.cfg.Meanwhile != nil {
			s.yield()
		}
	}
}

// yield calls Config.Meanwhile. If that call panics, s.yielding stays set.
func (s *stage) yield() {
	s.yielding = true
	s.cfg.Meanwhile()
	s.yielding = false
}

// hasInflightUpTo reports whether any change in flight has a revision of rev or lower.
func (s *stage) hasInflightUpTo(rev int64) bool {
	for i := range s.entries {
		if first := s.entries[i].first; first != 0 {
			return first <= rev
		}
	}
	return false
}

func (s *stage) leaseExists(id int64) bool {
	if l, ok := s.overlay.leases[id]; ok {
		return l.exists
	}
	return s.cfg.Leases.Exists(id)
}

// Do evaluates a request and adds its changes to the entry being built. Later requests see these changes. A failed
// request changes nothing.
//
// The caller must not send the answer until everything now in flight is committed.
//
// REQUIRES: op touches only the Evaluator's group (see Needs). For a MultiGroup, the caller holds every group that op
// touches.
func (s *stage) Do(ctx context.Context, op Op) (Result, error) {
	r := request{
		s: s, ctx: ctx, head: s.newest, compacted: max(s.lastCompaction, s.cfg.Compacted()), changes: s.changes,
	}
	if s.cfg.Present != nil {
		r.head = max(r.head, s.cfg.Present())
	}
	if err := s.mayRun(op); err != nil {
		return Result{}, err
	}
	switch op.(type) {
	case *Txn, *Mirror:
		r.multiOp = true
	}
	defer r.forget()
	res, err := r.evaluate(op)
	s.w.forget()
	if err != nil {
		return Result{}, err
	}
	if r.main != 0 {
		r.takeRevision(&res)
	}
	if r.jumpTo != 0 {
		r.reserveMirroredRevisions()
	}
	r.commit()
	return res, nil
}

// forget clears the request's changes, and hands their buffer back to the stage for reuse.
func (r *request) forget() {
	if cap(r.changes) > maxReusedChanges {
		r.changes = r.s.changes[:cap(r.s.changes)] // Drop the grown buffer, and reuse the original one.
	}
	clear(r.changes)
	r.s.changes = r.changes[:0]
}

// takeRevision replaces the request's provisional revision with the final one, in the changes and in res.
//
// REQUIRES: the request can no longer fail. A failure would leave a gap in the revisions, because another group may
// already have taken the next revision.
func (r *request) takeRevision(res *Result) {
	assumed := r.main
	// NB: if the epoch has ended without this member noticing, the state may already contain the next sequencer's
	// changes. Config.Next can then return less than the provisional revision. That is harmless, because this
	// entry will be dropped.
	r.main = max(r.s.cfg.Next(), assumed)
	if r.main != assumed {
		for i := range r.changes {
			r.changes[i].renumber(assumed, r.main)
		}
	}
	r.setResultRevisions(res, assumed)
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

// setResultRevisions sets the final revisions in res and its nested results.
func (r *request) setResultRevisions(res *Result, assumed int64) {
	switch {
	case res.Revision == assumed:
		res.Revision = r.main
	case r.multiOp && res.Revision == r.head:
		// This op ran before the transaction's first change, so report the preceding revision. That revision may belong
		// to another group, but it is visible whenever r.main is.
		res.Revision = r.main - 1
	}
	if r.multiOp && r.main != assumed {
		renumber(res.KVs, assumed, r.main)
		renumber(res.PrevKVs, assumed, r.main)
	}
	for i := range res.Responses {
		r.setResultRevisions(&res.Responses[i], assumed)
	}
}

// renumber replaces the provisional revision in the versions that the request itself wrote.
func renumber(kvs []*mvccpb.KeyValue, from, to int64) {
	for _, kv := range kvs {
		if kv.ModRevision == from {
			kv.ModRevision = to
			if kv.CreateRevision == from {
				kv.CreateRevision = to
			}
		}
	}
}

// request is a request under evaluation. It collects its changes until request.commit adds them to the entry and the
// overlay.
type request struct {
	s   *stage
	ctx context.Context
	// head is the current revision, as the request sees it.
	head int64
	// compacted is the compacted revision, as the request sees it.
	compacted int64
	// main is the request's revision. It is 0 until the request's first change. From then until takeRevision runs,
	// it is a provisional value above every revision that the request can see.
	//
	// For a Mirror, main stays 0: each mirrored change has its own revision.
	main int64
	// jumpTo is the revision that a Mirror advances to, or 0.
	jumpTo  int64
	changes []change
	// size is the approximate encoded size of the changes.
	size int
	// multiOp is set if the request has several ops, which see each other's changes.
	multiOp bool
	// deferredFilters holds the Ranges that must be filtered once the request's final revision is known.
	deferredFilters []deferredFilter
	// sub is the sub-revision of the next change.
	sub int64
	// numBulk is the number of the request's BulkDeletes.
	numBulk int
	// ops lists the operations that a transaction runs, including those of nested transactions. The field is set
	// only if the transaction may need bulk deletes.
	ops []Op
	// counts caches the key counts that recount has brought up to date.
	counts Counts
	// deleted is the tombstone that all the request's deletions share.
	deleted *version
	// beforeChanges holds functions that write the effects that must precede the key changes. The only such effects
	// are the lease grants of a Mirror request.
	beforeChanges []func(*mvcc.Effects)
	// afterChanges holds the functions that write effects after the key changes. These effects concern leases,
	// compaction and records.
	afterChanges []func(*mvcc.Effects)
	// leases maps the granted leases to true, and the revoked ones to false.
	leases  map[int64]bool
	compact int64
	// table names the table of records that the request changes, if any.
	table string
	// version is that table's new version.
	version int64
}

type change struct {
	main, sub int64
	key       []byte
	// name is key as a string.
	name        string
	v           *version
	leaseBefore int64
	// bulk is set for a bulk delete. key is then its first key.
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
			return // The panic comes from raft, which must not continue.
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
	if err == nil && !r.answerFits(&res) {
		err = ErrAnswerTooLong
	}
	return res, err
}

// tombstone returns the request's deletion marker. All keys that the request deletes share this one version.
func (r *request) tombstone() *version {
	if r.deleted == nil {
		r.deleted = &version{deleted: true}
	}
	return r.deleted
}

// scanContext returns the request's context for a long scan. Its Err method also calls Config.Meanwhile.
func (r *request) scanContext() context.Context {
	if r.s.cfg.Meanwhile == nil {
		return r.ctx
	}
	return yieldingContext{r.ctx, r.s}
}

type yieldingContext struct {
	context.Context
	s *stage
}

// Err implements context.Context.
func (p yieldingContext) Err() error {
	p.s.yield()
	return p.Context.Err()
}

// commit writes the request's effects, and makes its changes visible to later requests. It cannot
// fail: a panic here ends the process.
func (r *request) commit() {
	s := r.s
	in := &s.entries[len(s.entries)-1]
	for _, effect := range r.beforeChanges {
		effect(s.scope.core())
	}
	if n := len(r.changes); n > 0 {
		s.noteRevisions(in, r.changes[0].main, r.changes[n-1].main)
		if n > 1 {
			s.scope.grow(r.size) // Skipped for a single change: append is cheaper, as it zeroes no memory.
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
		in.keys.add(c.name)
		s.overlay.put(c.name, c.v)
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

// noteRevisions records that the entry has changes in the revisions [first, last].
func (s *stage) noteRevisions(in *entry, first, last int64) {
	if first <= s.newest {
		panic(fmt.Sprintf("evaluate: revision %d is out of order: the previous revision is %d", first, s.newest))
	}
	s.newest = last
	if in.first == 0 {
		in.first = first
	}
}

// currentRevision returns the revision that an answer reports at this point of the request.
func (r *request) currentRevision() int64 {
	if r.main != 0 {
		return r.main
	}
	return r.head
}

// change records a change. The request's later ops see it.
func (r *request) change(key []byte, v *version, leaseBefore int64) {
	r.assumeRevision()
	if !v.deleted {
		v.head.Mod = r.main
		if v.head.Create == 0 {
			v.head.Create = r.main
		}
	}
	r.add(change{main: r.main, sub: r.sub, key: key, name: string(key), v: v, leaseBefore: leaseBefore})
	r.sub++
}

// assumeRevision gives the request a provisional revision, unless it has one.
func (r *request) assumeRevision() {
	if r.main == 0 {
		r.main = max(r.head, r.s.base) + 1
	}
}

// add records a change that already has its revision.
func (r *request) add(c change) {
	r.s.step()
	r.changes = append(r.changes, c)
	r.size += changeBytes(c.key, c.v.value)
	if r.multiOp {
		r.s.w.note(c.name, c.v)
	}
}

// changeBytes returns the approximate encoded size of a change.
func changeBytes(key, value []byte) int { return 24 + len(key) + len(value) }

// lease records that the request grants or revokes a lease.
func (r *request) lease(id int64, granted bool) {
	if r.leases == nil {
		r.leases = map[int64]bool{}
	}
	r.leases[id] = granted
}

func (r *request) leaseExists(id int64) bool {
	if there, ok := r.leases[id]; ok {
		return there
	}
	return r.s.leaseExists(id)
}
