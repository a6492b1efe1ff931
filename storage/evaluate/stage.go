package evaluate

import (
	"context"
	"fmt"
	"math"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// scope abstracts the differences between single-group and multi-group evaluation: which leases a request may
// touch, and where its effects go.
type scope interface {
	// mayAttach returns an error unless keys may be attached to the lease.
	mayAttach(lease int64) error
	// mayRevoke returns an error if the lease must not be revoked.
	// REQUIRES: the lease exists.
	mayRevoke(lease int64) error
	// change adds c to the effects of the log entry being built. Calls must be in revision order.
	change(c *change)
	// grow reserves the given number of bytes in the buffer of encoded effects. An implementation is free to do
	// nothing.
	grow(bytes int)
	// advanceRevision raises the store's revision to rev without changing a key.
	advanceRevision(rev int64)
	// core returns the buffer for the core group's effects.
	core() *mvcc.Effects
	// revoked is called after a request has revoked a lease. It clears core's list of the groups that use the lease.
	revoked(lease int64)
	// mayHoldLeaseKeys reports whether the group might hold keys of the lease.
	mayHoldLeaseKeys(lease int64, group mvcc.GroupID) bool
}

// stage holds the evaluation logic that [Evaluator] and [MultiGroup] share. It evaluates requests one after another.
// Each request sees all earlier changes, including those not yet applied.
type stage struct {
	cfg   Config
	state State
	// recordsVersion returns the version of a table of records, such as the users. The field is nil in a [MultiGroup],
	// because multi-group requests never change records.
	recordsVersion func(table string) (int64, error)
	// steps counts the keys processed since the evaluation last paused to let raft run.
	steps int
	// yieldInterval is how many keys an evaluation processes before it pauses to let raft run.
	yieldInterval int
	// yielding is set while stage.yield runs the caller's hook, Config.OnYield.
	yielding bool
	scope    scope
	// limits is the result of Config.Limits. It is refreshed for each new log entry.
	limits Limits

	overlay overlay
	w       workingState
	// newest is the revision of the last evaluated change. It starts at the applied revision. In a [MultiGroup], it
	// starts at the highest revision that clients may see.
	newest int64
	// base is the highest revision that any group had applied when the current batch began. New revisions must be above
	// it. Only a [MultiGroup] sets this field.
	base int64
	// lastCompaction is the revision of the last compaction that this stage evaluated, or 0.
	lastCompaction int64
	// lastEntry is the number of the newest log entry. It comes from a local counter, and is not a raft index.
	lastEntry uint64
	// entries holds the entries in flight, followed by the entry being built.
	entries []entry
	// changes is a buffer that is reused from one request to the next.
	changes []change
}

// entry describes the changes that one log entry has added to the [overlay].
type entry struct {
	number uint64
	// first is the entry's lowest revision, or 0 if the entry creates no revision.
	first  int64
	keys   keyRuns
	leases []int64
	tables []string
	// bulk is set if the entry has BulkDeletes.
	bulk bool
}

func (s *stage) init(sc scope) {
	s.scope = sc
	s.yieldInterval = defaultYieldInterval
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

// maxReusedChanges is the capacity above which a slice of changes is dropped instead of reused.
const maxReusedChanges = 128

// defaultYieldInterval is how many keys an evaluation processes, by default, before it pauses to let raft run.
// Processing that many keys takes less than a millisecond.
const defaultYieldInterval = 256

// SetYieldInterval sets how many keys an evaluation processes before it pauses to let raft run.
func (s *stage) SetYieldInterval(n int) { s.yieldInterval = n }

// step is called for each key of a long operation. It periodically pauses the operation to let raft run.
func (s *stage) step() {
	if s.steps++; s.steps >= s.yieldInterval {
		s.steps = 0
		if s.cfg.OnYield != nil {
			s.yield()
		}
	}
}

// yield pauses a long evaluation for urgent work, such as raft's heartbeats (see Config.OnYield).
func (s *stage) yield() {
	s.yielding = true
	s.cfg.OnYield()
	// NB: do not reset the flag with defer. If the call above panics, the flag must stay set, so that the panic handler
	// can tell that the panic came from outside the request.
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

// Do evaluates a request and adds its changes to the log entry being built. A failed request changes nothing.
//
// The result can reflect uncommitted changes. So the caller must hold it back until all changes evaluated so far are
// committed.
//
// REQUIRES: if s is embedded in an [Evaluator], op touches only that Evaluator's group. If s is embedded in a
// [MultiGroup], every group that op touches is paused.
func (s *stage) Do(ctx context.Context, op Op) (Result, error) {
	r := request{
		s: s, ctx: ctx, head: s.newest, compacted: max(s.lastCompaction, s.cfg.Compacted()), changes: s.changes,
	}
	if s.cfg.CurrentRevision != nil {
		r.head = max(r.head, s.cfg.CurrentRevision())
	}
	if err := s.checkMigrating(op); err != nil {
		return Result{}, err
	}
	switch op.(type) {
	case *Txn, *Import:
		r.multiOp = true
	}
	defer r.releaseChanges()
	res, err := r.evaluate(op)
	s.w.resetOwn()
	if err != nil {
		return Result{}, err
	}
	if r.main != 0 {
		r.takeRevision(&res)
	}
	if r.jumpTo != 0 {
		r.reserveImportedRevisions()
	}
	r.commit()
	return res, nil
}

// noteRevisions records that the log entry being built contains revisions in the range [first, last].
func (s *stage) noteRevisions(in *entry, first, last int64) {
	if first <= s.newest {
		panic(fmt.Sprintf("evaluate: revision %d is out of order: the previous revision is %d", first, s.newest))
	}
	s.newest = last
	if in.first == 0 {
		in.first = first
	}
}
