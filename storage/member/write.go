package member

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

// writePath submits writes to their groups, or forwards them to the sequencer. Most go straight into a [WriteBatch].
// Those that may have to block go through writePath.do.
type writePath struct {
	*env
	backend     *backend
	network     *network
	seq         *sequencerLink
	pauses      *pauses
	compactions *compactions
	records     *records
	leases      *leases
	reads       *readPath

	pending pendingAnswers
}

// Do runs a write request, and returns once this member has applied it. After an error from package mvcc, evaluate or
// lease, the request had no effect. After any other error, the outcome is unknown.
//
// Do fails with [evaluate.ErrRecordsChanged] if checkedVersion is outdated. If the table changes while Do runs, the
// request may still succeed, and counts as having run first.
func (m *Member) Do(ctx context.Context, op evaluate.Op, checkedVersion TableVersion) (evaluate.Result, error) {
	return m.writes.do(ctx, op, checkedVersion)
}

func (wp *writePath) do(ctx context.Context, op evaluate.Op, checked TableVersion) (res evaluate.Result, err error) {
	wp.metrics.pendingWrites.Add(1)
	defer func() { wp.metrics.endWrite(op, &res, err) }()
	// If the process was suspended, first find out which member is the sequencer now. Otherwise all writes that arrived
	// meanwhile could fail.
	if wp.pauses.mayBeDeposed() {
		if _, err := wp.reads.linearizableRevision(ctx, 0); err != nil {
			return evaluate.Result{}, err
		}
	}
	try := func(ctx context.Context) (err error) {
		if wp.seq.isLocal.Load() {
			res, err = wp.doLocal(ctx, op, checked)
		} else {
			res, err = wp.doRemote(ctx, op, checked)
		}
		return err
	}
	if evaluate.DeletesRanges(op) && !hasProgressTimeout(ctx) {
		err = wp.withProgressTimeout(ctx, func(ctx context.Context) error { return wp.seq.retry(ctx, try) })
	} else {
		err = wp.seq.retry(ctx, try)
	}
	return res, err
}

// doRemote forwards a request to the sequencer, and waits until this member has applied it.
func (wp *writePath) doRemote(ctx context.Context, op evaluate.Op, checked TableVersion) (evaluate.Result, error) {
	ctx, cancel := wp.withRequestTimeout(ctx)
	defer cancel()
	if ctx.Err() != nil {
		return evaluate.Result{}, wp.cause(ctx) // Do not send a request whose caller has given up.
	}
	b, p := wp.newBatch(), new(group.Proposal)
	p.Set(ctx, op, nil)
	if !b.addRemote(p, checked) {
		return evaluate.Result{}, group.ErrNotSequencer
	}
	b.Submit()
	res, err := p.Wait()
	switch {
	case err != nil && ctx.Err() != nil:
		err = wp.cause(ctx)
	case err == nil && compactionRevision(op) > 0:
		_, err = wp.reads.linearizableRevision(ctx, 0) // Wait until the compaction has taken effect on this member.
	}
	return res, err
}

// doLocal runs a request on this member, which must be the sequencer.
func (wp *writePath) doLocal(ctx context.Context, op evaluate.Op, checked TableVersion) (evaluate.Result, error) {
	for {
		// Check on every attempt, because the table can change while the keys of a large delete are counted. The local
		// copy suffices, because a sequencer has applied all acknowledged writes of earlier epochs.
		if err := wp.records.checkVersion(checked); err != nil {
			return evaluate.Result{}, err
		}
		res, err := wp.tryLocal(ctx, op)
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

// tryLocal is one attempt of doLocal. It returns an *evaluate.UncountedError if the request deletes many keys
// that have not been counted.
func (wp *writePath) tryLocal(ctx context.Context, op evaluate.Op) (res evaluate.Result, err error) {
	b, p := wp.newBatch(), new(group.Proposal)
	p.Set(ctx, op, nil)
	err = evaluate.ErrMultiGroup
	if b.addLocal(p) {
		b.Submit()
		res, err = p.Wait()
	}
	if errors.Is(err, evaluate.ErrMultiGroup) {
		res, err = wp.seq.local.Do(ctx, op)
	}
	if rev := compactionRevision(op); rev > 0 && err == nil {
		err = wp.compactions.wait(ctx, rev)
	}
	return res, err
}

// unsettledPause is the delay before the keys of a large delete are counted again after [mvcc.ErrUnsettled].
const unsettledPause = 10 * time.Millisecond

// count counts the keys of the large delete that failed with u, so that the caller can retry it.
func (wp *writePath) count(ctx context.Context, u *evaluate.UncountedError) (evaluate.Counts, error) {
	if !wp.hold() {
		return nil, group.ErrStopped
	}
	defer wp.release()
	counts, err := u.Count(wp.untilStop(ctx))
	if err == nil && u.Unsettled(ctx, counts) {
		timer := wp.cfg.Clock.NewTimer(unsettledPause)
		defer timer.Stop()
		select {
		case <-timer.C():
		case <-ctx.Done():
		case <-wp.stopCtx.Done():
		}
	}
	return counts, err
}
