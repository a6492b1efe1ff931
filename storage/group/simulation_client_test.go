package group_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// call is one request of a client, and its outcome.
type call struct {
	n    int
	op   evaluate.Op
	kind callKind
	task *task
	// cancel makes the client give up.
	cancel context.CancelFunc
	// began is the step in which the call began.
	began int
	// maxAnswered is the highest revision that any client had received when this call began.
	maxAnswered int64
	// maxExposed is the highest revision that was visible to clients at any member when this call began.
	maxExposed int64
	// compacted is the revision of the highest compaction acknowledged before the call.
	compacted int64
	// memberAnswered is the greatest revision that the called member had returned before the call. It covers
	// only the answers since that member last started.
	memberAnswered int64
	// leaseAlive is set if the call's lease was certainly alive when the call began: the lease had been granted,
	// and no revocation had been sent.
	leaseAlive bool
	// leaseGone is set if a revocation of the lease was answered before the call.
	leaseGone bool

	ended bool
	res   evaluate.Result
	err   error
}

type callKind int

const (
	callWrite callKind = iota
	callRead
	callSerializableRead
	// callProbe marks a write that is retried until it succeeds.
	callProbe
	// callWriteWithAnswerLimit marks a write whose answer is limited to a tiny size. Some answers exceed the limit.
	callWriteWithAnswerLimit
)

// send sends a request to a member.
func (c *cluster) send(m *member, op evaluate.Op, kind callKind) *call {
	c.callCount++
	k := &call{
		n: c.callCount, op: op, kind: kind, task: m.newTask(), began: c.now,
		maxAnswered: c.maxAnsweredRevision, maxExposed: c.truth.maxVisible, compacted: c.compacted, memberAnswered: m.maxAnsweredRevision,
	}
	if id := leaseOf(op); id != 0 {
		l := c.lease(id)
		k.leaseAlive = l.granted && l.revokes == 0
		k.leaseGone = l.revoked
	}
	k.begin(c, m)
	return k
}

func (k *call) begin(c *cluster, m *member) {
	ctx, cancel := context.WithCancel(context.Background())
	k.cancel = cancel
	if k.kind == callWriteWithAnswerLimit {
		ctx = evaluate.WithMaxAnswer(ctx, 1)
	}
	c.openCalls = append(c.openCalls, k)
	c.sent[k.n] = k
	c.trace("call %d at member %d: %s", k.n, m.id, sim.FormatOp(k.op))
	if r, ok := k.op.(*evaluate.Compact); ok {
		c.maxRequestedCompaction = max(c.maxRequestedCompaction, r.Revision)
	}
	if r, ok := k.op.(*evaluate.LeaseRevoke); ok {
		c.lease(r.ID).revokes++
	}
	k.task.wait(always, func() {
		done := func(res evaluate.Result, err error) { c.finishCall(k, res, err) }
		if k.kind == callRead || k.kind == callSerializableRead {
			m.read(k.task, k.op, k.kind == callSerializableRead, done)
		} else {
			m.do(ctx, k.task, k.op, done)
		}
	})
}

// leaseTruth records what the clients know about a lease.
type leaseTruth struct {
	granted, revoked bool
	// revokes counts the requests to revoke the lease.
	revokes int
}

func (c *cluster) lease(id int64) *leaseTruth {
	l := c.leases[id]
	if l == nil {
		l = &leaseTruth{}
		c.leases[id] = l
	}
	return l
}

// finishCall records the answer to a call.
func (c *cluster) finishCall(k *call, res evaluate.Result, err error) {
	if k.ended {
		return
	}
	k.ended = true
	k.res = res
	k.err = err
	k.cancel()
	if c.tracing {
		c.trace("call %d: %s", k.n, sim.FormatResult(k.op, res, err))
	}
	switch {
	case err == nil:
		c.tally.Answered++
		c.answers = append(c.answers, k)
		c.checkSuccess(k)
	case isRefusal(err):
		c.tally.Refused++
		c.checkRefusal(k)
	default:
		c.tally.Unknown++
		if k.kind == callProbe {
			c.failedProbes = append(c.failedProbes, k.task.member) // The sequencer has changed, so retry the probe.
		}
	}
}

// isRefusal reports whether err guarantees that the request changed nothing.
func isRefusal(err error) bool {
	return sim.APIError(err) != nil || errors.Is(err, evaluate.ErrAnswerTooLong)
}

// checkSuccess checks that a successful answer is consistent with the answers that were given before the call began.
func (c *cluster) checkSuccess(k *call) {
	rev := k.res.Revision
	c.truth.recordVisible(rev, fmt.Sprintf("the answer to call %d", k.n))
	if k.kind != callSerializableRead {
		least := k.maxAnswered
		if hasChangedKeys(k.op, k.res) {
			least = max(k.maxAnswered, k.maxExposed) + 1
		}
		if rev < least {
			violated("call %d, %s, shows revision %d, but revision %d was visible before it began",
				k.n, sim.FormatOp(k.op), rev, least)
		}
	}
	k.checkMember()
	if hasChangedKeys(k.op, k.res) {
		// A revision in an answer must have been applied by some member, so that it can no longer be lost.
		if c.truth.byRevision[rev] == nil {
			violated("call %d is answered with revision %d, which nobody has applied", k.n, rev)
		}
		if other := c.callByRevision[rev]; other != nil {
			violated("calls %d and %d have both made revision %d", other.n, k.n, rev)
		}
		c.callByRevision[rev] = k
	}
	c.maxAnsweredRevision = max(c.maxAnsweredRevision, rev)
	switch op := k.op.(type) {
	case *evaluate.Compact:
		c.compacted = max(c.compacted, op.Revision)
		c.tally.Compactions++
	case *evaluate.LeaseGrant:
		c.lease(op.ID).granted = true
	case *evaluate.LeaseRevoke:
		c.lease(op.ID).revoked = true
		c.tally.Revoked++
	}
	if k.leaseGone {
		if _, ok := k.op.(*evaluate.Put); ok {
			violated("call %d succeeded although its lease was already revoked", k.n)
		}
	}
	if k.kind == callRead || k.kind == callSerializableRead {
		c.tally.Reads++
	}
	for _, r := range readsOf(nil, k.op, &k.res) {
		if r.Revision > 0 && r.Revision < k.compacted && k.kind != callSerializableRead {
			violated("call %d reads at %d, after a compaction at %d was answered", k.n, r.Revision, k.compacted)
		}
	}
}

// checkMember checks the member that answered the call. The member's revision must not go backwards, and every
// compaction that the member has acknowledged must be in effect. Serializable reads and new watches rely on both.
func (k *call) checkMember() {
	m := k.task.member
	rev := k.res.Revision
	if k.kind == callSerializableRead && rev < k.memberAnswered && !k.task.timedOut {
		violated("call %d at member %d, %s, shows revision %d, and the member had answered with %d before",
			k.n, m.id, sim.FormatOp(k.op), rev, k.memberAnswered)
	}
	if current := m.line.Current(); current < rev {
		violated("call %d at member %d, %s, is answered with revision %d, and the member shows %d",
			k.n, m.id, sim.FormatOp(k.op), rev, current)
	}
	m.maxAnsweredRevision = max(m.maxAnsweredRevision, rev)
	if r, ok := k.op.(*evaluate.Compact); ok && m.space.Compacted() < r.Revision {
		violated("call %d at member %d acknowledged a compaction at %d, but the member is compacted at %d (decided %d, closed %d)",
			k.n, m.id, r.Revision, m.space.Compacted(), m.compactions.Decided, m.line.Closed())
	}
}

// checkRefusal checks that a call was refused for a valid reason.
func (c *cluster) checkRefusal(k *call) {
	bad := false
	switch err := k.err; {
	case errors.Is(err, mvcc.ErrCompacted):
		bad = c.maxRequestedCompaction == 0
		if r, ok := k.op.(*evaluate.Range); ok {
			bad = bad || r.Revision <= 0 || r.Revision >= c.maxRequestedCompaction
		}
	case errors.Is(err, mvcc.ErrFutureRevision):
		// The read must not fail with ErrFutureRevision if the store had already reported that revision, or a later
		// one, before the read began.
		if r, ok := k.op.(*evaluate.Range); ok && k.kind != callSerializableRead {
			bad = r.Revision <= k.maxAnswered
		}
		if r, ok := k.op.(*evaluate.Compact); ok {
			bad = r.Revision <= k.maxAnswered
		}
	case errors.Is(err, lease.ErrNotFound):
		if id := leaseOf(k.op); id != 0 {
			own := 0
			if _, ok := k.op.(*evaluate.LeaseRevoke); ok {
				own = 1
			}
			bad = k.leaseAlive && c.lease(id).revokes == own
		}
	}
	if bad {
		violated("call %d, %s, is refused: %v", k.n, sim.FormatOp(k.op), k.err)
	}
}
