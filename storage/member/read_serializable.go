package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// errStuck means that a read has given up waiting for this member to catch up with a revision that clients have already
// seen.
var errStuck = errors.New("member: this member cannot catch up to a revision that clients have already seen")

// serializableRevision returns the revision for a serializable read of the given groups. It does not contact any other
// member.
func (rp *readPath) serializableRevision(ctx context.Context, groups mvcc.GroupSet) (int64, error) {
	if rp.seq.IsLocal() {
		wait, cancel := rp.env.WithRequestTimeout(ctx)
		defer cancel()
		rev := rp.replicas.Line.Current()
		err := rp.waitUnlessStuck(wait, func(ctx context.Context) error { return rp.replicas.Line.WaitSettled(ctx, groups, rev) })
		if err == nil {
			return rev, nil
		}
		if !errors.Is(err, revline.ErrEpochEnded) && !errors.Is(err, errStuck) {
			return 0, rp.env.Cause(wait)
		}
	}
	// Clients should not see the revision decrease, so try to read at the highest revision that they may have seen.
	currentRev := rp.replicas.Line.Current()
	if currentRev > rp.replicas.Line.Closed() && currentRev >= rp.replicas.Space.Compacted() && rp.replicas.Line.HasAppliedOwnChanges(groups, currentRev) {
		return currentRev, nil
	}
	rev, err := rp.closedRevision(ctx)
	if err == nil && rev < currentRev {
		// This member did not catch up in time. Fall back to the newest revision that the requested groups have fully
		// applied, although clients may have seen a higher one.
		rev = rp.replicas.Line.CompleteRevision(groups)
		// If one of the groups lags, that revision can lack keys of another group that clients have read here. The
		// client is better served by another member, unless the cluster has lost its quorum.
		if rev < min(currentRev, rp.shownRevision(groups)) && !rp.network.IsCutOff() {
			return 0, group.ErrTimeout
		}
	}
	return rev, err
}

// noteShown is called before the groups are read at the given revision.
func (rp *readPath) noteShown(groups mvcc.GroupSet, rev int64) {
	if rev <= rp.replicas.Line.Closed() {
		return // No later read goes below the closed revision.
	}
	for i, r := range rp.replicas.All {
		for shown := min(rev, r.Store.Revision()); groups.Has(r.GroupID); {
			if old := rp.shown[i].Load(); old >= shown || rp.shown[i].CompareAndSwap(old, shown) {
				break
			}
		}
	}
}

// shownRevision returns a revision at which the groups have every change that earlier reads of them have seen.
func (rp *readPath) shownRevision(groups mvcc.GroupSet) (rev int64) {
	for i, r := range rp.replicas.All {
		if groups.Has(r.GroupID) {
			rev = max(rev, rp.shown[i].Load())
		}
	}
	return rev
}

// closedRevision returns this member's closed revision. If clients may have seen a higher revision, closedRevision
// first waits up to one election timeout for the member to catch up.
func (rp *readPath) closedRevision(ctx context.Context) (int64, error) {
	if err := rp.readiness.wait(ctx); err != nil {
		return 0, err
	}
	if currentRev := rp.replicas.Line.Current(); rp.replicas.Line.Closed() < currentRev {
		wait, cancel := context.WithTimeout(ctx, rp.env.ElectionTimeout())
		defer cancel()
		err := rp.waitUnlessStuck(wait, func(ctx context.Context) error { return rp.replicas.Line.WaitClosed(ctx, currentRev) })
		if err != nil && ctx.Err() != nil {
			return 0, ctx.Err()
		}
	}
	// A read below the compacted revision would fail. So wait for the closed revision to reach the compacted revision,
	// however long that takes.
	if err := rp.replicas.Line.WaitClosed(ctx, rp.replicas.Space.Compacted()); err != nil {
		return 0, err
	}
	return rp.replicas.Line.Closed(), nil
}

// waitUnlessStuck runs waitFn, but gives up with errStuck if this member stops catching up. Once per tick, waitFn is
// canceled, and is restarted unless isStuck returns true.
func (rp *readPath) waitUnlessStuck(ctx context.Context, waitFn func(context.Context) error) error {
	for !rp.isStuck() {
		tick, cancel := context.WithTimeout(ctx, rp.env.TickInterval)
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
	stalled := rp.closedStall()
	if stalled == 0 {
		return false
	}
	// Stop waiting after one election timeout without progress, unless this member is the sequencer. Always stop if no
	// quorum is reachable.
	if stalled >= rp.env.ElectionTimeout() && !rp.seq.IsLocal() {
		return true
	}
	return !rp.network.CanElect()
}
