package member

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
)

// handOverLimit is how long a member that stops tries to hand the lead over. Requests wait meanwhile.
// It is what a busy machine needs: who is idle takes the lead at once.
const handOverLimit = 5 * time.Second

// handOver gives all leads away before this member stops. So no group waits for an election timeout,
// and no request is left with an unknown outcome.
func (m *Member) handOver() {
	if m.Err() != nil || m.peers == nil || len(m.core.Replicas().Voters) <= 1 || !slices.ContainsFunc(m.replicas, m.leads) {
		return
	}
	ctx, cancel := context.WithTimeout(m.stopCtx, handOverLimit)
	defer cancel()
	others := m.core.Replicas().Without(m.id.MemberID)
	heard := slices.DeleteFunc(slices.Concat(others.Voters, others.Learners), m.isAway)
	if m.leads(m.core) {
		m.handOverCore(ctx)
	}
	if !m.leads(m.core) {
		m.takeLeave(ctx, heard)
		m.giveGroups(ctx)
	}
}

// handOverCore brings the sequencer to rest for good, and gives core's lead to a successor.
func (m *Member) handOverCore(ctx context.Context) {
	to := m.successor(ctx)
	// NB: it is not resumed. What began now would be cut off.
	_, _ = m.sequencer.Rest(ctx)
	for to != 0 {
		err := m.giveLead(ctx, to)
		switch {
		case errors.Is(err, ErrUnhealthy):
			to = m.successor(ctx) // that one has ended, too
			continue
		case err != nil && !errors.Is(err, group.ErrTimeout): // Whoever leads will do.
			m.cfg.Logger.Warn("could not hand the lead over before stopping", "to", FormatID(to), "error", err)
		}
		return
	}
}

// MoveLeader hands the lead of core, and with it the sequencer, to another voter. The error
// is ErrUnhealthy if that is not connected, stops or lags, for everybody would wait for it, and
// group.ErrTimeout if it does not take the lead.
// REQUIRES: this member leads core.
func (m *Member) MoveLeader(ctx context.Context, to uint64) error {
	if to != m.id.MemberID && (!m.isConnected(to) || !m.canBeSequencer(ctx, to)) {
		if ctx.Err() != nil {
			return m.cause(ctx)
		}
		return ErrUnhealthy
	}
	return m.moveLead(ctx, to)
}

// moveLead brings the sequencer to rest, and gives core's lead to another voter. If that fails, the
// sequencer resumes.
func (m *Member) moveLead(ctx context.Context, to uint64) error {
	// Raft gives a transfer up after an election timeout.
	ctx, cancel := context.WithTimeoutCause(ctx, 2*m.cfg.electionTimeout(), group.ErrTimeout)
	defer cancel()
	// What is in flight when an epoch ends may or may not come to be, and whoever has
	// sent it is told so. So nothing shall be.
	if resume, err := m.sequencer.Rest(ctx); err == nil {
		defer resume() // if it is not over
	}
	return m.giveLead(ctx, to)
}

// giveLead gives core's lead to another voter, and returns nil when that has it. The error is
// ErrUnhealthy if that is gone, or too many are to elect it, and group.ErrTimeout if another has it.
func (m *Member) giveLead(ctx context.Context, to uint64) error {
	for {
		news := m.news.wait()
		leader := m.core.Status().Leader
		switch {
		case leader == to:
			return nil
		case leader != 0 && leader != m.id.MemberID:
			return group.ErrTimeout
		case !m.isConnected(to) || m.isLeaving(to) || !m.canElect():
			return ErrUnhealthy
		case leader != 0:
			m.core.GiveLead(to)
		}
		if err := m.await(ctx, news, m.cfg.TickInterval); err != nil {
			return err
		}
	}
}

// leads reports whether this member leads a group.
func (m *Member) leads(r *replica) bool { return r.Status().Leader == m.id.MemberID }

// giveGroups gives the groups that this member leads to core's leader. It returns when others lead all
// groups, because their elections may need this member's vote, or when it has nobody to give them to.
func (m *Member) giveGroups(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
	defer cancel()
	for {
		news := m.news.wait()
		to := m.core.Status().Leader
		if to == m.id.MemberID || !m.isConnected(to) || m.isLeaving(to) || !m.canElect() {
			return
		}
		moved := true
		for _, r := range m.replicas[1:] {
			if leader := r.Status().Leader; leader == 0 || leader == m.id.MemberID {
				moved = false
				r.GiveLead(to)
			}
		}
		if moved || m.await(ctx, news, m.cfg.TickInterval) != nil {
			return
		}
	}
}

// takeLeave tells the other members that this one stops, and waits until they have the answers to the
// requests that they have forwarded. Older members answer at once, with an error.
func (m *Member) takeLeave(ctx context.Context, ids []uint64) {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
	defer cancel()
	var told sync.WaitGroup
	for _, id := range ids {
		told.Go(func() { _, _ = m.peers.Call(ctx, id, methodLeaving, nil) })
	}
	told.Wait()
}

// serveLeaving answers takeLeave, once no request waits for the leaving member and no more go to it.
func (m *Member) serveLeaving(ctx context.Context, id uint64) error {
	m.cluster.leaving.Store(id, true)
	for {
		news := m.news.wait()
		if m.core.Status().Leader != id && !m.peers.Calling(id, isForSequencer) {
			return nil
		}
		if err := m.await(ctx, news, retryInterval); err != nil {
			return err
		}
	}
}

// isLeaving reports whether a member has said that it stops.
func (m *Member) isLeaving(id uint64) bool {
	_, ok := m.cluster.leaving.Load(id)
	return ok
}
