package member

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
)

// handoverTimeout is how long a stopping member may take to transfer its leadership. It is generous, because the new
// leader may be busy.
const handoverTimeout = 5 * time.Second

// A handover moves the leadership of this member's groups to a successor.
type handover struct {
	*env
	backend *backend
	network *network
	seq     *sequencerLink
}

// beforeStop hands over the groups that this member leads. Otherwise those groups would be leaderless for an election
// timeout, and requests in flight would have an unknown outcome.
func (ho *handover) beforeStop() {
	if ho.err() != nil || ho.network.peers == nil || len(ho.backend.core.Replicas().Voters) <= 1 || !slices.ContainsFunc(ho.backend.replicas, ho.backend.leads) {
		return
	}
	ctx, cancel := context.WithTimeout(ho.stopCtx, handoverTimeout)
	defer cancel()
	others := ho.backend.core.Replicas().Without(ho.id.MemberID)
	reachable := slices.DeleteFunc(slices.Concat(others.Voters, others.Learners), ho.network.isUnreachable)
	if ho.backend.leads(ho.backend.core) {
		ho.resignSequencer(ctx)
	}
	if !ho.backend.leads(ho.backend.core) {
		ho.announceStop(ctx, reachable)
		ho.transferGroupLeadership(ctx)
	}
}

// resignSequencer pauses the sequencer for good, and transfers core's leadership to another member.
func (ho *handover) resignSequencer(ctx context.Context) {
	to := ho.successor(ctx)
	// NB: pause the sequencer and never resume it, because the shutdown would interrupt any new write.
	_, _ = ho.seq.local.Pause(ctx)
	for to != 0 {
		err := ho.transferCoreLeadership(ctx, to)
		switch {
		case errors.Is(err, ErrUnhealthy):
			// The chosen successor is disconnected or stopping, or there is no quorum. Choose again.
			to = ho.successor(ctx)
			continue
		case err != nil && !errors.Is(err, group.ErrTimeout):
			// ErrTimeout needs no warning. It means that a member other than the chosen successor has become the
			// leader.
			ho.cfg.Logger.Warn("could not transfer leadership before stopping", "to", FormatID(to), "error", err)
		}
		return
	}
}

// MoveLeader makes another voter the leader of core, and thus the sequencer. It returns ErrUnhealthy if the voter is
// disconnected, stopping or lagging, and group.ErrTimeout if the voter does not become the leader.
// REQUIRES: this member leads core.
func (m *Member) MoveLeader(ctx context.Context, to uint64) error {
	return m.handover.moveLeader(ctx, to)
}

func (ho *handover) moveLeader(ctx context.Context, to uint64) error {
	// Refuse a voter that is not ready. If it became the sequencer, all requests would have to wait for it.
	if to != ho.id.MemberID && (!ho.network.isConnected(to) || !ho.canBeSequencer(ctx, to)) {
		if ctx.Err() != nil {
			return ho.cause(ctx)
		}
		return ErrUnhealthy
	}
	return ho.pauseAndTransfer(ctx, to)
}

// pauseAndTransfer pauses the sequencer, and transfers core's leadership to another voter. If the transfer fails, the
// sequencer resumes. Once the transfer has begun, ctx is ignored, because raft cannot cancel a transfer.
func (ho *handover) pauseAndTransfer(ctx context.Context, to uint64) error {
	// Raft abandons a leadership transfer after one election timeout, so allow twice that time.
	timeout := 2 * ho.cfg.electionTimeout()
	pauseCtx, cancelPause := context.WithTimeoutCause(ctx, timeout, group.ErrTimeout)
	defer cancelPause()
	transferCtx, cancelTransfer := context.WithTimeoutCause(context.WithoutCancel(ctx), timeout, group.ErrTimeout)
	defer cancelTransfer()
	// Let the writes in flight finish first. Otherwise their outcome would be unknown, because the transfer ends this
	// sequencer's epoch.
	if resume, err := ho.seq.local.Pause(pauseCtx); err == nil {
		defer resume() // Unpause the sequencer, unless its epoch has ended by then.
	}
	if pauseCtx.Err() != nil {
		return ho.cause(pauseCtx)
	}
	return ho.transferCoreLeadership(transferCtx, to)
}

// transferCoreLeadership makes another voter the leader of core, and waits for the transfer. It returns ErrUnhealthy if
// the voter cannot take over, and group.ErrTimeout if a different member becomes the leader.
func (ho *handover) transferCoreLeadership(ctx context.Context, to uint64) error {
	for {
		seqChanged := ho.seq.changed.Wait()
		leader := ho.backend.core.Status().Leader
		switch {
		case leader == to:
			return nil
		case leader != 0 && leader != ho.id.MemberID:
			return group.ErrTimeout
		case !ho.network.isConnected(to) || ho.network.isLeaving(to) || !ho.network.canElect():
			return ErrUnhealthy
		case leader != 0:
			ho.backend.core.TransferLeadership(to)
		}
		if err := ho.await(ctx, seqChanged, ho.cfg.TickInterval); err != nil {
			return err
		}
	}
}

// transferGroupLeadership makes core's new leader take over the other groups that this member leads. It returns early
// if the new leader cannot do so.
func (ho *handover) transferGroupLeadership(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	for {
		seqChanged := ho.seq.changed.Wait()
		to := ho.backend.core.Status().Leader
		if to == ho.id.MemberID || !ho.network.isConnected(to) || ho.network.isLeaving(to) || !ho.network.canElect() {
			return
		}
		// Wait until every group has a leader other than this member, because the elections may need this member's
		// vote.
		moved := true
		for _, r := range ho.backend.replicas[1:] {
			if leader := r.Status().Leader; leader == 0 || leader == ho.id.MemberID {
				moved = false
				r.TransferLeadership(to)
			}
		}
		if moved || ho.await(ctx, seqChanged, ho.cfg.TickInterval) != nil {
			return
		}
	}
}

// announceStop tells the given members that this member is stopping. It waits until they have received the answers to
// all requests that they forwarded to this member.
func (ho *handover) announceStop(ctx context.Context, ids []uint64) {
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	var calls sync.WaitGroup
	for _, id := range ids {
		// Ignore errors. For example, a member of an older release does not know this call, and refuses it at once.
		calls.Go(func() { _, _ = ho.network.peers.Call(ctx, id, methodLeaving, nil) })
	}
	calls.Wait()
}

// serveLeaving handles a peer's announcement that it is about to stop. It delays the reply until we no longer depend on
// that peer: the peer must have given up leading core, and answered all requests that we forwarded to it.
func (ho *handover) serveLeaving(ctx context.Context, id uint64) error {
	ho.network.leaving.Store(id, true)
	for {
		seqChanged := ho.seq.changed.Wait()
		if ho.backend.core.Status().Leader != id && !ho.network.peers.HasPendingCall(id, isForSequencer) {
			return nil
		}
		if err := ho.await(ctx, seqChanged, retryInterval); err != nil {
			return err
		}
	}
}

// successor picks another voter to take over as the sequencer. It prefers the voter that lags least in core. It returns
// 0 if no voter is ready, or if too few are reachable to hold an election.
func (ho *handover) successor(ctx context.Context) uint64 {
	if !ho.network.canElect() {
		return 0
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	candidates := ho.candidates(ctx)
	// The ready channel gets one result per candidate: its ID if it can be the sequencer, and 0 otherwise.
	ready := make(chan uint64, len(candidates))
	for pending := 0; len(candidates)+pending > 0; {
		// A candidate may hang and never answer. Wait at most one tick for it before also asking the next candidate.
		var askNext <-chan time.Time
		if len(candidates) > 0 {
			id := candidates[0]
			candidates, pending, askNext = candidates[1:], pending+1, ho.cfg.Clock.After(ho.cfg.TickInterval)
			calls.Go(func() {
				if ho.canBeSequencer(ctx, id) {
					ready <- id
				} else {
					ready <- 0
				}
			})
		}
		select {
		case id := <-ready:
			if pending--; id != 0 {
				return id
			}
		case <-askNext:
		}
	}
	return 0
}

// candidates returns the other reachable voters, in descending order of their match index in core.
// REQUIRES: this member leads core.
func (ho *handover) candidates(ctx context.Context) []uint64 {
	ids := ho.backend.core.Replicas().Without(ho.id.MemberID).Voters
	if len(ids) == 0 {
		// There is no other voter. Do not call core.progress, because it waits for core's raft loop, which may be
		// blocked on I/O.
		return nil
	}
	all, err := ho.backend.core.progress(ctx)
	if err != nil {
		return nil
	}
	// NB: do not use raft's RecentActive flag here. Raft clears it periodically, even for a healthy member.
	ids = slices.DeleteFunc(ids, ho.network.isUnreachable)
	slices.SortStableFunc(ids, func(a, b uint64) int { return cmp.Compare(all[b].Match, all[a].Match) })
	return ids
}
