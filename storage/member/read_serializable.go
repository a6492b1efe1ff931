package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// errStuck means that this member has reported a revision to clients, and cannot catch up to it soon.
var errStuck = errors.New("member: cannot catch up to a revision that this member has already reported to clients")

// serializableRevision returns the revision for a serializable read of the groups. It asks no other member.
func (rp *readPath) serializableRevision(ctx context.Context, groups mvcc.GroupSet) (int64, error) {
	if rp.seq.isLocal.Load() {
		wait, cancel := rp.bounded(ctx)
		defer cancel()
		rev := rp.backend.line.Present()
		err := rp.unlessStuck(wait, func(ctx context.Context) error { return rp.backend.line.WaitSettled(ctx, groups, rev) })
		if err == nil {
			return rev, nil
		}
		if !errors.Is(err, revline.ErrEnded) && !errors.Is(err, errStuck) {
			return 0, rp.cause(wait)
		}
	}
	// A former sequencer may be able to read above its closed revision, because it has applied every write that it has
	// answered.
	shown := rp.backend.line.Present()
	if shown > rp.backend.line.Closed() && shown >= rp.backend.space.Compacted() && rp.backend.line.HasOwn(groups, shown) {
		return shown, nil
	}
	rev, err := rp.closedRevision(ctx)
	if err == nil && rev < shown {
		// The member has not caught up with the revision that it has reported, so read at an older one. Clients may
		// see the revision in the response header decrease. But a read within one group never returns an older version
		// of a key than before.
		rev = rp.backend.line.Complete(groups)
	}
	return rev, err
}

// closedRevision returns the closed revision once it has reached every revision that the member has reported to
// clients. It waits at most an election timeout for that, and not at all while the member is stuck, so the result may
// be lower.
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
	// Nothing can be read below the compacted revision, so this wait has no timeout.
	if err := rp.backend.line.WaitClosed(ctx, rp.backend.space.Compacted()); err != nil {
		return 0, err
	}
	return rp.backend.line.Closed(), nil
}

// unlessStuck calls wait and returns its result. At every tick it interrupts wait, and returns errStuck if isStuck
// reports true.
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

// isStuck reports whether the closed revision is stalled below Line.Present, and waiting will not help: the member
// cannot reach a quorum, or no sequencer has advanced the revision for an election timeout.
func (rp *readPath) isStuck() bool {
	still := rp.health.stalledFor(&rp.health.closing)
	if still == 0 {
		return false
	}
	if still >= rp.cfg.electionTimeout() && !rp.seq.isLocal.Load() {
		return true
	}
	return !rp.network.canElect()
}
