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
	// A former sequencer may have shown clients a revision above the closed one. Read at the shown revision if the
	// groups have applied it, so that clients do not see the revision go back.
	shown := rp.backend.line.Present()
	if shown > rp.backend.line.Closed() && shown >= rp.backend.space.Compacted() && rp.backend.line.HasAppliedOwnChanges(groups, shown) {
		return shown, nil
	}
	rev, err := rp.closedRevision(ctx)
	if err == nil && rev < shown {
		// A group did not catch up in time, so fall back to an older revision. The header's revision may go back, but a
		// read within one group never returns older data than before.
		rev = rp.backend.line.CompleteRevision(groups)
	}
	return rev, err
}

// closedRevision returns the closed revision. If clients may have seen a higher one, it first waits up to an election
// timeout to catch up.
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
	// This wait has no timeout, because the read cannot fall back below the compacted revision.
	if err := rp.backend.line.WaitClosed(ctx, rp.backend.space.Compacted()); err != nil {
		return 0, err
	}
	return rp.backend.line.Closed(), nil
}

// unlessStuck waits with waitFn, which it restarts every tick. It returns errStuck if this member stops catching up.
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

// isStuck reports whether a read should stop waiting for the closed revision to advance.
func (rp *readPath) isStuck() bool {
	still := rp.health.stalledFor(&rp.health.closing)
	if still == 0 {
		return false
	}
	// The sequencer keeps waiting as long as it has a quorum.
	if still >= rp.cfg.electionTimeout() && !rp.seq.isLocal.Load() {
		return true
	}
	return !rp.network.canElect()
}
