package member

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/leadership"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// writePath submits writes to their groups, or forwards them to the sequencer. It has two entry points: [WriteBatch]
// for ordinary writes, and [writePath.do] for writes that may block, such as range deletes.
type writePath struct {
	env          *node.Env
	replicas     *replica.Set
	network      *link.Network
	seq          *link.Sequencer
	pauses       *leadership.PauseDetector
	compactions  *compaction.Queue
	records      *records.Cache
	leases       *leasing.Leases
	restrictions *restrictions
	reads        *readPath
	metrics      *metrics
	// planes is Config.Planes.
	planes *route.Planes
	// maxAnswerBytes is Config.MaxAnswerBytes.
	maxAnswerBytes int
	isPaced        bool

	pending pendingAnswers
	// newClaim is set by Member.LimitMemory.
	newClaim atomic.Pointer[func(context.Context) MemoryClaim]
}

// Do runs a write request, and returns once this member has applied it. If Do returns [ErrCorruptAlarm] or an error
// from package mvcc, evaluate or lease, the request had no effect. For any other error, the outcome is unknown.
//
// checkedVersion is the version of the auth data that the caller used to check permissions. Do fails with
// [evaluate.ErrRecordsChanged] if that version is outdated when the sequencer evaluates the request.
func (m *Member) Do(ctx context.Context, op evaluate.Op, checkedVersion evaluate.TableVersion) (evaluate.Result, error) {
	if changes, ok := op.(*evaluate.Import); ok && len(changes.Revisions) > 0 {
		return m.doImport(ctx, changes, checkedVersion)
	}
	return m.writes.do(ctx, op, checkedVersion)
}

func (wp *writePath) do(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (res evaluate.Result, err error) {
	wp.metrics.pendingWrites.Add(1)
	defer func() { wp.metrics.endWrite(op, &res, err) }()
	// Another member may have become the sequencer while this process was suspended. Find out with a linearizable read,
	// so that the write goes to the right member instead of failing here.
	if wp.pauses.MayBeDeposed() {
		if _, err := wp.reads.linearizableRevision(ctx, 0); err != nil {
			return evaluate.Result{}, err
		}
	}
	try := func(ctx context.Context) (err error) {
		if wp.seq.IsLocal() {
			res, err = wp.doLocal(ctx, op, tableVersion)
		} else {
			res, err = wp.doRemote(ctx, op, tableVersion)
		}
		return err
	}
	if evaluate.DeletesRanges(op) && !node.HasProgressTimeout(ctx) {
		err = wp.withProgressTimeout(ctx, func(ctx context.Context) error { return wp.seq.Retry(ctx, try) })
	} else {
		err = wp.seq.Retry(ctx, try)
	}
	return res, err
}

// doRemote forwards a request to the sequencer, and waits until this member has applied it.
func (wp *writePath) doRemote(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (evaluate.Result, error) {
	ctx, cancel := wp.env.WithRequestTimeout(ctx)
	defer cancel()
	if ctx.Err() != nil {
		return evaluate.Result{}, wp.env.Cause(ctx) // Do not send a request whose caller has given up.
	}
	b := wp.newBatch()
	p := &group.Proposal{TableVersion: tableVersion}
	p.Set(ctx, op, nil)
	if !b.addRemote(p) {
		return evaluate.Result{}, group.ErrNotSequencer
	}
	b.Submit()
	res, err := p.Wait()
	switch {
	case err != nil && ctx.Err() != nil:
		err = wp.env.Cause(ctx)
	case err == nil && compactionRevision(op) > 0:
		// Wait until the compaction has taken effect on this member. It is done, so no error may claim otherwise.
		if _, err = wp.reads.linearizableRevision(ctx, 0); errors.Is(err, group.ErrTooManyRequests) || errors.Is(err, group.ErrNotSequencer) {
			err = group.ErrTimeout
		}
	}
	return res, err
}

// doLocal runs a request on this member, which must be the sequencer.
func (wp *writePath) doLocal(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (evaluate.Result, error) {
	for {
		// The gateway has already checked for a CORRUPT alarm. But a forwarded request was checked on another member,
		// which might not know of the alarm yet.
		if wp.restrictions.corrupt.Load() && !runsDuringCorruptAlarm(op) {
			return evaluate.Result{}, ErrCorruptAlarm
		}
		res, err := wp.tryLocal(ctx, op, tableVersion)
		uncounted, ok := errors.AsType[*evaluate.UncountedError](err)
		if !ok {
			return res, err
		}
		counts, err := wp.count(ctx, uncounted)
		if err != nil {
			return evaluate.Result{}, err
		}
		ctx = counts.With(ctx)
	}
}

// runsDuringCorruptAlarm reports whether a CORRUPT alarm permits op. As in etcd, alarms and users can still be changed.
func runsDuringCorruptAlarm(op evaluate.Op) bool {
	switch op.(type) {
	case *evaluate.Records, *evaluate.LeaseCheckpoint:
		return true
	case *evaluate.Import:
		return true // For migrations, the gateway checks the alarm.
	}
	return false
}

// A multi-group request of minPacedBytes or more waits for the flushes, for up to maxDebtWait.
const (
	minPacedBytes = 4 << 10
	maxDebtWait   = 5 * time.Second
)

// tryLocal makes one attempt to run a request on this member. A large delete needs its keys counted in advance. If the
// count is missing, tryLocal returns an *evaluate.UncountedError.
func (wp *writePath) tryLocal(ctx context.Context, op evaluate.Op, tableVersion evaluate.TableVersion) (res evaluate.Result, err error) {
	b := wp.newBatch()
	p := &group.Proposal{TableVersion: tableVersion}
	p.Set(ctx, op, nil)
	err = evaluate.ErrMultiGroup
	if b.addLocal(p) {
		b.Submit()
		res, err = p.Wait()
	}
	if errors.Is(err, evaluate.ErrMultiGroup) {
		// The pacer does not see such requests.
		if wp.isPaced && p.Size() >= minPacedBytes {
			wp.replicas.AwaitLowDebt(ctx, maxDebtWait)
		}
		res, err = wp.seq.Local().Do(ctx, op, tableVersion)
	}
	if rev := compactionRevision(op); rev > 0 && err == nil {
		err = wp.compactions.Wait(ctx, rev)
	}
	return res, err
}

// countRetryDelay is how long a large delete waits to retry after the store was too busy to count its keys.
const countRetryDelay = 10 * time.Millisecond

// count counts the keys that a large delete would remove. Evaluation refuses such a delete until its keys are counted,
// so the caller must retry the request with the returned counts.
func (wp *writePath) count(ctx context.Context, u *evaluate.UncountedError) (evaluate.Counts, error) {
	if !wp.env.Hold() {
		return nil, group.ErrStopped
	}
	defer wp.env.Release()
	counts, err := u.Count(wp.env.UntilStop(ctx))
	if err == nil && u.WasBusy(ctx, counts) {
		_ = wp.env.Await(ctx, wp.env.StopCtx().Done(), countRetryDelay) // The next attempt notices if ctx has ended.
	}
	return counts, err
}

// compactionRevision returns the revision at which a request compacts, or 0 if it is not a compaction.
func compactionRevision(op evaluate.Op) int64 {
	switch op := op.(type) {
	case *evaluate.Compact:
		return op.Revision
	case *evaluate.Import:
		return op.Compact
	}
	return 0
}

// WriteRecords applies writes to the named table of records, provided that the table is at the given version. Otherwise
// it returns evaluate.ErrRecordsChanged. On success it waits until this member has applied the writes, and returns the
// table's new version.
//
// An error from package evaluate means that nothing was written. After any other error, the outcome is unknown.
func (m *Member) WriteRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	if endsMigration(name, writes) {
		if err := m.sightings.End(ctx); err != nil {
			return 0, err
		}
	}
	return m.writes.writeRecords(ctx, name, version, writes)
}

func (wp *writePath) writeRecords(
	ctx context.Context, name string, version int64, writes []mvcc.RecordWrite,
) (now int64, err error) {
	if _, err := wp.do(ctx, &evaluate.Records{Table: name, Version: version, Writes: writes}, evaluate.TableVersion{}); err != nil {
		return 0, err
	}
	// Wait until this member has applied the write. wp.do might have returned earlier: after forwarding a write, it
	// waits only for a revision, and a change to records creates no revision.
	return version + 1, wp.records.Wait(ctx, name, version+1)
}
