package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// errStuck means that this member is behind a revision that it has already reported to clients, and is unlikely to
// catch up soon.
var errStuck = errors.New("member: this member cannot catch up to a revision that clients have already seen")

// serializableRevision returns the revision for a serializable read of the given groups. It does not contact any other
// member.
func (rp *readPath) serializableRevision(ctx context.Context, groups mvcc.GroupSet) (int64, error) {
	if rp.seq.isLocal.Load() {
		wait, cancel := rp.withRequestTimeout(ctx)
		defer cancel()
		rev := rp.backend.line.Present()
		err := rp.unlessStuck(wait, func(ctx context.Context) error { return rp.backend.line.WaitSettled(ctx, groups, rev) })
		if err == nil {
			return rev, nil
		}
		if !errors.Is(err, revline.ErrEpochEnded) && !errors.Is(err, errStuck) {
			return 0, rp.cause(wait)
		}
	}
	// Prefer the highest revision that clients may have seen from this member, so that they do not see the revision
	// decrease. The read can use that revision at once if the requested groups have applied every change up to it.
	// Other groups may still lag. A former sequencer often takes this path, because it has applied every write that it
	// acknowledged.
	shown := rp.backend.line.Present()
	if shown > rp.backend.line.Closed() && shown >= rp.backend.space.Compacted() && rp.backend.line.HasAppliedOwnChanges(groups, shown) {
		return shown, nil
	}
	rev, err := rp.closedRevision(ctx)
	if err == nil && rev < shown {
		// This member could not catch up to the revision that it may already have reported to clients. Read at an older
		// revision instead, one that the requested groups have fully applied.
		//
		// The client may see the revision in the response header decrease. Even so, a read that touches only one group
		// never returns an older version of a key than an earlier read did.
		rev = rp.backend.line.CompleteRevision(groups)
	}
	return rev, err
}

// closedRevision returns the closed revision: the revision up to which this member has applied every change.
//
// Earlier responses may have reported a higher revision, because some groups can be ahead of others. closedRevision
// first waits to catch up with that revision. If the wait times out, the result is below the reported revision.
func (rp *readPath) closedRevision(ctx context.Context) (int64, error) {
	if err := rp.readiness.wait(ctx); err != nil {
		return 0, err
	}
	if shown := rp.backend.line.Present(); rp.backend.line.Closed() < shown {
		wait, cancel := context.WithTimeout(ctx, rp.cfg.electionTimeout())
		defer cancel()
		err := rp.unlessStuck(wait, func(ctx context.Context) error { return rp.backend.line.WaitClosed(ctx, shown) })
		if err != nil && ctx.Err() != nil {
			return 0, ctx.Err()
		}
	}
	// Wait until this member has applied everything up to the compacted revision. This wait has no timeout: lower
	// revisions are compacted, so the read cannot fall back to one.
	if err := rp.backend.line.WaitClosed(ctx, rp.backend.space.Compacted()); err != nil {
		return 0, err
	}
	return rp.backend.line.Closed(), nil
}

// unlessStuck calls waitFn and returns its result. It returns errStuck instead if this member has stopped catching up.
// At every tick it interrupts waitFn, checks [readPath.isStuck], and calls waitFn again.
func (rp *readPath) unlessStuck(ctx context.Context, waitFn func(context.Context) error) error {
	for !rp.isStuck() {
		tick, cancel := context.WithTimeout(ctx, rp.cfg.TickInterval)
		err := waitFn(tick)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
	return errStuck
}

// isStuck reports whether this member has stopped catching up. If so, a read should stop waiting. Progress is measured
// by the closed revision, up to which this member has applied every change.
func (rp *readPath) isStuck() bool {
	still := rp.health.stalledFor(&rp.health.closing)
	if still == 0 {
		return false
	}
	// The closed revision has stalled. The member is stuck if either of these holds:
	//
	//   - The stall has lasted an election timeout, and this member is not the sequencer.
	//   - No quorum is reachable.
	if still >= rp.cfg.electionTimeout() && !rp.seq.isLocal.Load() {
		return true
	}
	return !rp.network.canElect()
}
