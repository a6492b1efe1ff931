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

// handOverLimit is how long a member that stops tries to hand the lead over. Requests wait meanwhile.
// It is what a busy machine needs: who is idle takes the lead at once.
const handOverLimit = 5 * time.Second

// handover chooses a successor for this member's leads, and transfers them.
type handover struct {
	*env
	backend *backend
	network *network
	seq     *sequencerLink
}

// beforeStop gives all leads away before this member stops. So no group waits for an election timeout,
// and no request is left with an unknown outcome.
func (ho *handover) beforeStop() {
	if ho.err() != nil || ho.network.peers == nil || len(ho.backend.core.Replicas().Voters) <= 1 || !slices.ContainsFunc(ho.backend.replicas, ho.backend.leads) {
		return
	}
	ctx, cancel := context.WithTimeout(ho.stopCtx, handOverLimit)
	defer cancel()
	others := ho.backend.core.Replicas().Without(ho.id.MemberID)
	heard := slices.DeleteFunc(slices.Concat(others.Voters, others.Learners), ho.network.isAway)
	if ho.backend.leads(ho.backend.core) {
		ho.giveCoreForGood(ctx)
	}
	if !ho.backend.leads(ho.backend.core) {
		ho.announceStop(ctx, heard)
		ho.giveGroups(ctx)
	}
}

// giveCoreForGood brings the sequencer to rest for good, and gives core's lead to a successor.
func (ho *handover) giveCoreForGood(ctx context.Context) {
	to := ho.successor(ctx)
	// NB: it is not resumed. What began now would be cut off.
	_, _ = ho.seq.local.Rest(ctx)
	for to != 0 {
		err := ho.giveLead(ctx, to)
		switch {
		case errors.Is(err, ErrUnhealthy):
			to = ho.successor(ctx) // that one has ended, too
			continue
		case err != nil && !errors.Is(err, group.ErrTimeout): // Whoever leads will do.
			ho.cfg.Logger.Warn("could not hand the lead over before stopping", "to", FormatID(to), "error", err)
		}
		return
	}
}

// MoveLeader hands the lead of core, and with it the sequencer, to another voter. The error
// is ErrUnhealthy if that is not connected, stops or lags, for everybody would wait for it, and
// group.ErrTimeout if it does not take the lead.
// REQUIRES: this member leads core.
func (m *Member) MoveLeader(ctx context.Context, to uint64) error {
	return m.handover.moveLeader(ctx, to)
}

func (ho *handover) moveLeader(ctx context.Context, to uint64) error {
	if to != ho.id.MemberID && (!ho.network.isConnected(to) || !ho.canBeSequencer(ctx, to)) {
		if ctx.Err() != nil {
			return ho.cause(ctx)
		}
		return ErrUnhealthy
	}
	return ho.moveLead(ctx, to)
}

// moveLead brings the sequencer to rest, and gives core's lead to another voter. If that fails, the
// sequencer resumes.
func (ho *handover) moveLead(ctx context.Context, to uint64) error {
	// Raft gives a transfer up after an election timeout.
	ctx, cancel := context.WithTimeoutCause(ctx, 2*ho.cfg.electionTimeout(), group.ErrTimeout)
	defer cancel()
	// What is in flight when an epoch ends may or may not come to be, and whoever has
	// sent it is told so. So nothing shall be.
	if resume, err := ho.seq.local.Rest(ctx); err == nil {
		defer resume() // if it is not over
	}
	return ho.giveLead(ctx, to)
}

// giveLead gives core's lead to another voter, and returns nil when that has it. The error is
// ErrUnhealthy if that is gone, or too many are to elect it, and group.ErrTimeout if another has it.
func (ho *handover) giveLead(ctx context.Context, to uint64) error {
	for {
		news := ho.seq.changed.wait()
		leader := ho.backend.core.Status().Leader
		switch {
		case leader == to:
			return nil
		case leader != 0 && leader != ho.id.MemberID:
			return group.ErrTimeout
		case !ho.network.isConnected(to) || ho.network.isLeaving(to) || !ho.network.canElect():
			return ErrUnhealthy
		case leader != 0:
			ho.backend.core.GiveLead(to)
		}
		if err := ho.await(ctx, news, ho.cfg.TickInterval); err != nil {
			return err
		}
	}
}

// giveGroups gives the groups that this member leads to core's leader. It returns when others lead all
// groups, because their elections may need this member's vote, or when it has nobody to give them to.
func (ho *handover) giveGroups(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	for {
		news := ho.seq.changed.wait()
		to := ho.backend.core.Status().Leader
		if to == ho.id.MemberID || !ho.network.isConnected(to) || ho.network.isLeaving(to) || !ho.network.canElect() {
			return
		}
		moved := true
		for _, r := range ho.backend.replicas[1:] {
			if leader := r.Status().Leader; leader == 0 || leader == ho.id.MemberID {
				moved = false
				r.GiveLead(to)
			}
		}
		if moved || ho.await(ctx, news, ho.cfg.TickInterval) != nil {
			return
		}
	}
}

// announceStop tells the other members that this one stops, and waits until they have the answers to the
// requests that they have forwarded. Older members answer at once, with an error.
func (ho *handover) announceStop(ctx context.Context, ids []uint64) {
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	var told sync.WaitGroup
	for _, id := range ids {
		told.Go(func() { _, _ = ho.network.peers.Call(ctx, id, methodLeaving, nil) })
	}
	told.Wait()
}

// serveLeaving answers announceStop, once no request waits for the leaving member and no more go to it.
func (ho *handover) serveLeaving(ctx context.Context, id uint64) error {
	ho.network.leaving.Store(id, true)
	for {
		news := ho.seq.changed.wait()
		if ho.backend.core.Status().Leader != id && !ho.network.peers.Calling(id, isForSequencer) {
			return nil
		}
		if err := ho.await(ctx, news, retryInterval); err != nil {
			return err
		}
	}
}

// successor returns the voter that should lead after this one: of those that can be the sequencer
// soon the one that has most of core's log; 0 if there is none, or nobody could elect it.
func (ho *handover) successor(ctx context.Context) uint64 {
	if !ho.network.canElect() {
		return 0
	}
	for _, id := range ho.candidates(ctx) {
		if ho.canBeSequencer(ctx, id) {
			return id
		}
	}
	return 0
}

// successorNow is successor for those who must not wait for long.
func (ho *handover) successorNow() uint64 {
	ctx, cancel := context.WithTimeout(ho.stopCtx, ho.cfg.electionTimeout()/2)
	defer cancel()
	return ho.successor(ctx)
}

// candidates returns the other voters that live, who has most of core's log first.
// REQUIRES: this member leads core.
func (ho *handover) candidates(ctx context.Context) []uint64 {
	ids := ho.backend.core.Replicas().Without(ho.id.MemberID).Voters
	if len(ids) == 0 {
		return nil // and core's loop may wait for the disk
	}
	all, err := ho.backend.core.progress(ctx)
	if err != nil {
		return nil
	}
	// NB: raft's Active is false for a moment after every election timeout.
	ids = slices.DeleteFunc(ids, ho.network.isAway)
	slices.SortStableFunc(ids, func(a, b uint64) int { return cmp.Compare(all[b].Match, all[a].Match) })
	return ids
}
