package member

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// readPath chooses the revision of a read, waits until this member has applied it, and reads at that revision.
type readPath struct {
	env         *node.Env
	replicas    *replica.Set
	network     *link.Network
	seq         *link.Sequencer
	readiness   *readiness
	compactions *compaction.Queue
	metrics     *metrics
	// closedStall returns how long the closed revision has been stuck.
	closedStall func() time.Duration
	// reader reads keys for clients, and keeps Pebble open during each read.
	reader evaluate.Reader

	// shown has an element for each replica. It is at least the revision of the group's newest change that a read has seen
	// above the closed revision.
	shown []atomic.Int64
}

// Read runs op, which must be an *evaluate.Range or a read-only *evaluate.Txn. The read is linearizable unless
// serializable is set.
//
// checkedVersion is the version of the auth data with which the caller checked permissions. It is zero if the caller
// checked none. Read fails with evaluate.ErrRecordsChanged if that version is outdated. A serializable read compares
// the version only with this member's copy of the auth data.
func (m *Member) Read(
	ctx context.Context, op evaluate.Op, serializable bool, checkedVersion evaluate.TableVersion,
) (evaluate.Result, error) {
	res, err := m.reads.atHead(ctx, m.leases.GroupsOf(op), serializable, func(head int64) (evaluate.Result, error) {
		return m.reads.readAt(ctx, op, head)
	})
	if err == nil {
		err = m.records.CheckVersion(checkedVersion)
	}
	if err == nil {
		m.metrics.countRequest(op, &res)
	}
	return res, err
}

// atHead chooses the revision for a read, and calls fn with it. It retries if a concurrent compaction makes fn fail.
func (rp *readPath) atHead(
	ctx context.Context, groups mvcc.GroupSet, serializable bool, fn func(head int64) (evaluate.Result, error),
) (evaluate.Result, error) {
	rp.metrics.inflightReads.Add(1)
	defer rp.metrics.inflightReads.Add(-1)
	trace := rp.env.Trace(ctx)
	for {
		compacted := rp.replicas.Space.Compacted()
		trace.Mark(tracing.ReadPointRequested)
		head, err := rp.revision(ctx, groups, serializable)
		if err != nil {
			return evaluate.Result{}, err
		}
		rp.noteShown(groups, head)
		trace.Mark(tracing.Ready)
		trace.Mark(tracing.Reading)
		res, err := fn(head)
		trace.Mark(tracing.Read)
		// On ErrCompacted, retry the read if the chosen revision might have been compacted. That is possible if the
		// compacted revision was already above the chosen one, or changed during this attempt.
		if !errors.Is(err, mvcc.ErrCompacted) || (compacted <= head && rp.replicas.Space.Compacted() == compacted) {
			return res, err
		}
	}
}

func (rp *readPath) readAt(ctx context.Context, op evaluate.Op, head int64) (evaluate.Result, error) {
	switch op := op.(type) {
	case *evaluate.Range:
		return evaluate.Read(ctx, rp.reader, head, op)
	case *evaluate.Txn:
		return evaluate.ReadTxn(ctx, rp.reader, head, op)
	}
	panic("member: Read called with a request that is not a read")
}

// A list reports to the block cache in steps of listReportBytes, because all lists share one counter.
const listReportBytes = 64 << 10

// RangeStream is like Read for a range, but passes the keys to w one by one. It stops at the first
// error from w. The Result has Revision, More and Count, but no KVs.
func (m *Member) RangeStream(
	ctx context.Context, r *evaluate.Range, serializable bool, tableVersion evaluate.TableVersion, w *evaluate.Walk,
) (evaluate.Result, error) {
	// The read must fail if users or roles have changed since the caller checked permissions. Look for such a change
	// just before w.Begin starts the response, so that a refused read sends nothing. If w.Begin is never called, look
	// for the change after the read.
	walk := *w
	started := false
	if w.Begin != nil {
		walk.Begin = func(e evaluate.Extent) error {
			if err := m.records.CheckVersion(tableVersion); err != nil {
				return err
			}
			started = true
			return w.Begin(e)
		}
	}
	var unreportedBytes int64
	defer func() { m.state.NoteListed(unreportedBytes) }()
	walk.Take = func(kv *mvccpb.KeyValue) error {
		if unreportedBytes += int64(len(kv.Value)); unreportedBytes >= listReportBytes {
			m.state.NoteListed(unreportedBytes)
			unreportedBytes = 0
		}
		return w.Take(kv)
	}
	res, err := m.reads.atHead(ctx, m.leases.GroupsOf(r), serializable, func(head int64) (evaluate.Result, error) {
		// atHead calls this function again after ErrCompacted. No key is sent twice, because Stream can return that
		// error only before it sends the first key.
		return evaluate.Stream(ctx, m.reads.reader, head, r, &walk)
	})
	if err == nil && !started {
		err = m.records.CheckVersion(tableVersion)
	}
	if err == nil {
		m.metrics.countRequest(r, &res)
	}
	return res, err
}

// revision chooses the revision for a read, and waits until the given groups have applied that revision.
func (rp *readPath) revision(ctx context.Context, groups mvcc.GroupSet, serializable bool) (int64, error) {
	// Fast path on the sequencer: skip raft's leadership check if the read is serializable or the cluster has only one
	// voter.
	if rp.seq.IsLocal() && (serializable || rp.replicas.Core.IsSoleVoter()) {
		if rev := rp.replicas.Line.Current(); rp.replicas.Line.IsSettled(groups, rev) {
			return rev, nil
		}
	}
	if serializable {
		return rp.serializableRevision(ctx, groups)
	}
	return rp.linearizableRevision(ctx, groups)
}

// linearizableRevision returns a revision that includes every write acknowledged before the call. It waits until the
// given groups have applied that revision on this member.
func (rp *readPath) linearizableRevision(ctx context.Context, groups mvcc.GroupSet) (int64, error) {
	if rev := revline.ReadIndexOf(ctx); rev > 0 && rev >= rp.replicas.Space.Compacted() {
		return rev, nil
	}
	ctx, cancel := rp.env.WithRequestTimeout(ctx)
	defer cancel()
	p, err := rp.seq.AwaitPoint(ctx, groups)
	rp.env.Trace(ctx).Mark(tracing.ReadPointReceived)
	if err == nil {
		rp.replicas.Line.ObserveRevision(p.Revision)
		isNew := p.Compacted > rp.replicas.Space.Compacted()
		if isNew {
			// This member lacks the sequencer's latest compaction. Compactions are logged in core, so add core to the
			// groups to wait for.
			groups = groups.With(mvcc.CoreGroup)
		}
		err = rp.replicas.Line.WaitPoint(ctx, groups, p)
		if isNew && err == nil {
			err = rp.compactions.Wait(ctx, p.Compacted)
		}
	}
	if err != nil && ctx.Err() != nil {
		err = rp.env.Cause(ctx)
	}
	rp.metrics.observeReadIndex(err)
	return p.Revision, err
}

// ReadIndex waits until this member has applied all writes that were acknowledged before the call. It returns a
// revision that includes these writes.
func (m *Member) ReadIndex(ctx context.Context) (int64, error) { return m.reads.readIndex(ctx) }

func (rp *readPath) readIndex(ctx context.Context) (int64, error) {
	return rp.revision(ctx, rp.replicas.Groups, false)
}

// CanReadLocally reports whether this member can currently serve linearizable reads without contacting other members.
func (m *Member) CanReadLocally() bool { return m.seq.IsLocal() && m.replicas.Core.IsSoleVoter() }
