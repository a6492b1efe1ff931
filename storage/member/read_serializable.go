package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// errStuck means that this member has reported a revision to clients, and cannot catch up to it soon.
var errStuck = errors.New("member: cannot catch up to a revision that this member has already reported to clients")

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
	// A former sequencer has applied every write that it acknowledged, even writes above its closed revision. So it may
	// be able to read at its present revision without waiting for that revision to close.
	shown := rp.backend.line.Present()
	if shown > rp.backend.line.Closed() && shown >= rp.backend.space.Compacted() && rp.backend.line.HasAppliedOwnChanges(groups, shown) {
		return shown, nil
	}
	rev, err := rp.closedRevision(ctx)
	if err == nil && rev < shown {
		// This member has already shown a revision to clients, but has not caught up to that revision. Read at an older
		// one instead. A client may then get a lower header revision than before. Even so, a read within one group
		// never returns an older version of a key than before.
		rev = rp.backend.line.CompleteRevision(groups)
	}
	return rev, err
}

// closedRevision returns the closed revision. If this member has already reported a higher revision to clients,
// closedRevision first waits for that revision to close. The wait is limited, so the result may still be lower.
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
	// Unlike the wait above, this one has no timeout: no revision can be read until the closed revision reaches the
	// compacted revision.
	if err := rp.backend.line.WaitClosed(ctx, rp.backend.space.Compacted()); err != nil {
		return 0, err
	}
	return rp.backend.line.Closed(), nil
}

// unlessStuck calls wait and returns its result, or returns errStuck if the member is stuck. At every tick it
// interrupts wait, checks whether the member is stuck, and calls wait again.
func (rp *readPath) unlessStuck(ctx context.Context, wait func(context.Context) error) error {
	for !rp.isStuck() {
		tick, cancel := context.WithTimeout(ctx, rp.cfg.TickInterval)
		err := wait(tick)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
	return errStuck
}

// isStuck reports whether the closed revision has stopped advancing and is not worth waiting for.
func (rp *readPath) isStuck() bool {
	still := rp.health.stalledFor(&rp.health.closing)
	if still == 0 {
		return false
	}
	// The member is stuck in two cases: the sequencer is another member and has not advanced the closed revision
	// for an election timeout, or no quorum is reachable.
	if still >= rp.cfg.electionTimeout() && !rp.seq.isLocal.Load() {
		return true
	}
	return !rp.network.canElect()
}
