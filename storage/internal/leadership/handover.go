package leadership

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
)

// handoverTimeout is how long a stopping member may take to transfer its leadership. It is generous, because the new
// leader may be busy.
const handoverTimeout = 5 * time.Second

// A Handover moves the leadership of this member's groups to a successor.
type Handover struct {
	env      *node.Env
	replicas *replica.Set
	logs     *logstore.Logs
	state    *statedb.State
	network  *link.Network
	seq      *link.Sequencer
}

// NewHandover returns a Handover for the given replicas.
func NewHandover(
	env *node.Env, replicas *replica.Set, logs *logstore.Logs, state *statedb.State, network *link.Network, seq *link.Sequencer,
) *Handover {
	return &Handover{env: env, replicas: replicas, logs: logs, state: state, network: network, seq: seq}
}

// BeforeStop hands over the groups that this member leads. Otherwise those groups would be leaderless for an election
// timeout, and requests in flight would have an unknown outcome.
func (ho *Handover) BeforeStop() {
	if ho.env.Err() != nil || ho.network.Peers() == nil || len(ho.replicas.Core.Replicas().Voters) <= 1 || !slices.ContainsFunc(ho.replicas.All, ho.replicas.Leads) {
		return
	}
	ctx, cancel := context.WithTimeout(ho.env.StopCtx(), handoverTimeout)
	defer cancel()
	others := ho.replicas.Core.Replicas().Without(ho.env.ID.MemberID)
	reachable := slices.DeleteFunc(slices.Concat(others.Voters, others.Learners), ho.network.IsUnreachable)
	if ho.replicas.Leads(ho.replicas.Core) {
		ho.resignSequencer(ctx)
	}
	if !ho.replicas.Leads(ho.replicas.Core) {
		ho.announceStop(ctx, reachable)
		ho.TransferGroupLeadership(ctx)
	}
}

// resignSequencer pauses the sequencer for good, and transfers core's leadership to another member.
func (ho *Handover) resignSequencer(ctx context.Context) {
	to := ho.Successor(ctx)
	// NB: pause the sequencer and never resume it, because the shutdown would interrupt any new write.
	_, _ = ho.seq.Local().Pause(ctx)
	for to != 0 {
		err := ho.transferCoreLeadership(ctx, to)
		switch {
		case errors.Is(err, peerapi.ErrUnhealthy):
			// The chosen successor is disconnected or stopping, or there is no quorum. Choose again.
			to = ho.Successor(ctx)
			continue
		case err != nil && !errors.Is(err, group.ErrTimeout):
			// ErrTimeout needs no warning. It means that a member other than the chosen successor has become the
			// leader.
			ho.env.Logger.Warn("could not transfer leadership before stopping", "to", identity.FormatID(to), "error", err)
		}
		return
	}
}

// MoveLeader makes another voter the leader of core, and thus the sequencer. It returns ErrUnhealthy if the voter is
// disconnected, stopping or lagging, and group.ErrTimeout if the voter does not become the leader.
// REQUIRES: this member leads core.
func (ho *Handover) MoveLeader(ctx context.Context, to uint64) error {
	// Refuse a voter that is not ready. If it became the sequencer, all requests would have to wait for it.
	if to != ho.env.ID.MemberID && (!ho.network.IsConnected(to) || !ho.canBeSequencer(ctx, to)) {
		if ctx.Err() != nil {
			return ho.env.Cause(ctx)
		}
		return peerapi.ErrUnhealthy
	}
	return ho.PauseAndTransfer(ctx, to)
}

// PauseAndTransfer pauses the sequencer, and transfers core's leadership to another voter. If the transfer fails, the
// sequencer resumes. Once the transfer has begun, ctx is ignored, because raft cannot cancel a transfer.
func (ho *Handover) PauseAndTransfer(ctx context.Context, to uint64) error {
	// Raft abandons a leadership transfer after one election timeout, so allow twice that time.
	timeout := 2 * ho.env.ElectionTimeout()
	pauseCtx, cancelPause := context.WithTimeoutCause(ctx, timeout, group.ErrTimeout)
	defer cancelPause()
	transferCtx, cancelTransfer := context.WithTimeoutCause(context.WithoutCancel(ctx), timeout, group.ErrTimeout)
	defer cancelTransfer()
	// Let the writes in flight finish first. Otherwise their outcome would be unknown, because the transfer ends this
	// sequencer's epoch.
	if resume, err := ho.seq.Local().Pause(pauseCtx); err == nil {
		defer resume() // Unpause the sequencer, unless its epoch has ended by then.
	}
	if pauseCtx.Err() != nil {
		return ho.env.Cause(pauseCtx)
	}
	return ho.transferCoreLeadership(transferCtx, to)
}

// transferCoreLeadership makes another voter the leader of core, and waits for the transfer. It returns ErrUnhealthy if
// the voter cannot take over, and group.ErrTimeout if a different member becomes the leader.
func (ho *Handover) transferCoreLeadership(ctx context.Context, to uint64) error {
	for {
		seqChanged := ho.seq.Changed()
		leader := ho.replicas.Core.Status().Leader
		switch {
		case leader == to:
			return nil
		case leader != 0 && leader != ho.env.ID.MemberID:
			return group.ErrTimeout
		case !ho.network.IsConnected(to) || ho.network.IsLeaving(to) || !ho.network.CanElect():
			return peerapi.ErrUnhealthy
		case leader != 0:
			ho.replicas.Core.TransferLeadership(to)
		}
		if err := ho.env.Await(ctx, seqChanged, ho.env.TickInterval); err != nil {
			return err
		}
	}
}

// TransferGroupLeadership makes core's new leader take over the other groups that this member leads. It returns early
// if the new leader cannot do so.
func (ho *Handover) TransferGroupLeadership(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, ho.env.ElectionTimeout())
	defer cancel()
	for {
		seqChanged := ho.seq.Changed()
		to := ho.replicas.Core.Status().Leader
		if to == ho.env.ID.MemberID || !ho.network.IsConnected(to) || ho.network.IsLeaving(to) || !ho.network.CanElect() {
			return
		}
		// Wait until every group has a leader other than this member, because the elections may need this member's
		// vote.
		moved := true
		for _, r := range ho.replicas.All[1:] {
			if leader := r.Status().Leader; leader == 0 || leader == ho.env.ID.MemberID {
				moved = false
				r.TransferLeadership(to)
			}
		}
		if moved || ho.env.Await(ctx, seqChanged, ho.env.TickInterval) != nil {
			return
		}
	}
}

// announceStop tells the given members that this member is stopping. It waits until they have received the answers to
// all requests that they forwarded to this member.
func (ho *Handover) announceStop(ctx context.Context, ids []uint64) {
	ctx, cancel := context.WithTimeout(ctx, ho.env.ElectionTimeout())
	defer cancel()
	var calls sync.WaitGroup
	for _, id := range ids {
		// Ignore errors: this member stops anyway.
		calls.Go(func() { _, _ = ho.network.Peers().Call(ctx, id, peerapi.MethodLeaving, nil) })
	}
	calls.Wait()
}

// ServeLeaving handles a peer's announcement that it is about to stop. It delays the reply until we no longer depend on
// that peer: the peer must have given up leading core, and answered all requests that we forwarded to it.
func (ho *Handover) ServeLeaving(ctx context.Context, id uint64) error {
	ho.network.NoteLeaving(id)
	for {
		seqChanged := ho.seq.Changed()
		if ho.replicas.Core.Status().Leader != id && !ho.network.Peers().HasPendingCall(id, peerapi.IsForSequencer) {
			return nil
		}
		if err := ho.env.Await(ctx, seqChanged, link.RetryInterval); err != nil {
			return err
		}
	}
}

// Successor picks another voter to take over as the sequencer. It prefers the voter that lags least. It returns
// 0 if no voter is ready, or if too few are reachable to hold an election.
func (ho *Handover) Successor(ctx context.Context) uint64 {
	if !ho.network.CanElect() {
		return 0
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	candidates := ho.Candidates(ctx)
	// The ready channel gets one result per candidate: its ID if it can be the sequencer, and 0 otherwise.
	ready := make(chan uint64, len(candidates))
	for pending := 0; len(candidates)+pending > 0; {
		// A candidate may hang and never answer. Wait at most one tick for it before also asking the next candidate.
		var askNext <-chan time.Time
		if len(candidates) > 0 {
			id := candidates[0]
			candidates = candidates[1:]
			pending++
			askNext = ho.env.Clock.After(ho.env.TickInterval)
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
			pending--
			if id != 0 {
				return id
			}
		case <-askNext:
		}
	}
	return 0
}

// Candidates returns the other reachable voters, in ascending order of their lag in the groups that this member leads.
// REQUIRES: this member leads core.
func (ho *Handover) Candidates(ctx context.Context) []uint64 {
	ids := ho.replicas.Core.Replicas().Without(ho.env.ID.MemberID).Voters
	if len(ids) == 0 {
		// There is no other voter. Do not call AskProgress, because it waits for core's raft loop, which may be
		// blocked on I/O.
		return nil
	}
	all, err := ho.replicas.Core.AskProgress(ctx)
	if err != nil {
		return nil
	}
	entries := map[uint64]uint64{}
	for id, progress := range all {
		entries[id] = progress.Match
	}
	for _, r := range ho.replicas.All[1:] {
		// Leave out a group whose loop is blocked. It must not prevent the handover of core.
		bounded, cancel := context.WithTimeout(ctx, ho.env.TickInterval)
		all, _ := r.AskProgress(bounded)
		cancel()
		for id, progress := range all {
			entries[id] += progress.Match
		}
	}
	// NB: do not use raft's RecentActive flag here. Raft clears it periodically, even for a healthy member.
	ids = slices.DeleteFunc(ids, ho.network.IsUnreachable)
	slices.SortFunc(ids, func(a, b uint64) int { return compareCandidates(candidate{a, entries[a]}, candidate{b, entries[b]}) })
	return ids
}
