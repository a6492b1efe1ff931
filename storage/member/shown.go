package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// errStuck means that a revision which this member has shown will not be complete here soon.
var errStuck = errors.New("member: the closed revision does not advance")

// shownRevision returns the revision of a serializable read of the groups, for which no other member is
// asked.
func (m *Member) shownRevision(ctx context.Context, groups mvcc.GroupSet) (int64, error) {
	if m.isSequencer.Load() {
		wait, cancel := m.bounded(ctx)
		defer cancel()
		rev := m.line.Present()
		err := m.unlessStuck(wait, func(ctx context.Context) error { return m.line.WaitSettled(ctx, groups, rev) })
		if err == nil {
			return rev, nil
		}
		if !errors.Is(err, revline.ErrEnded) && !errors.Is(err, errStuck) {
			return 0, m.cause(wait)
		}
	}
	// A member that was the sequencer until now has applied everything that it has answered.
	shown := m.line.Present()
	if shown > m.line.Closed() && shown >= m.space.Compacted() && m.line.HasOwn(groups, shown) {
		return shown, nil
	}
	rev, err := m.closedRevision(ctx)
	if err == nil && rev < shown {
		// The revision goes back. The keys of one group do not.
		rev = m.line.Complete(groups)
	}
	return rev, err
}

// closedRevision returns the closed revision once it has reached every revision that the member has
// shown. It waits for that for an election timeout at most, and not at all while the member is stuck.
func (m *Member) closedRevision(ctx context.Context) (int64, error) {
	if err := m.started(ctx); err != nil {
		return 0, err
	}
	if shown := m.line.Present(); m.line.Closed() < shown {
		wait, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
		defer cancel()
		err := m.unlessStuck(wait, func(ctx context.Context) error { return m.line.WaitClosed(ctx, shown) })
		if err != nil && ctx.Err() != nil {
			return 0, ctx.Err()
		}
	}
	// Below the compacted revision nothing can be read: wait as long as it takes.
	if err := m.line.WaitClosed(ctx, m.space.Compacted()); err != nil {
		return 0, err
	}
	return m.line.Closed(), nil
}

// unlessStuck returns the result of wait, or errStuck. It interrupts wait at every tick to check.
func (m *Member) unlessStuck(ctx context.Context, wait func(context.Context) error) error {
	for !m.isStuck() {
		tick, cancel := context.WithTimeout(ctx, m.cfg.TickInterval)
		err := wait(tick)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
	return errStuck
}

// isStuck reports whether the closed revision stands still below the present one, and waiting is of no
// use: the member reaches no quorum, or no sequencer has advanced the revision for an election timeout.
func (m *Member) isStuck() bool {
	still := m.stillFor(&m.closedStill)
	if still == 0 {
		return false
	}
	if still >= m.cfg.electionTimeout() && !m.isSequencer.Load() {
		return true
	}
	voters, reached := m.core.Replicas().Voters, 0
	for _, id := range voters {
		if id == m.id.MemberID || m.isConnected(id) {
			reached++
		}
	}
	return 2*reached <= len(voters)
}
