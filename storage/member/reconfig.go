package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Errors of membership changes. They correspond to etcd's errors.
var (
	// ErrRemoved is the error with which a member stops after it has been removed from its cluster.
	ErrRemoved = errors.New("member: this member was removed from the cluster")
	// ErrMemberNotFound means that no member has the ID.
	ErrMemberNotFound = errors.New("member: no such member")
	// ErrMemberExists means that a current or former member has the ID.
	ErrMemberExists = errors.New("member: the member ID already exists")
	// ErrPeerURLExists means that another member has one of the peer URLs.
	ErrPeerURLExists = errors.New("member: the peer URL belongs to another member")
	// ErrNotLearner means that the member to promote is not a learner.
	ErrNotLearner = errors.New("member: only a learner can be promoted")
	// ErrLearnerNotReady means that a learner lags too far behind to be promoted.
	ErrLearnerNotReady = errors.New("member: the learner is not in sync with the leader yet")
	// ErrTooManyLearners means that the cluster already has Config.MaxLearners learners.
	ErrTooManyLearners = errors.New("member: too many learners")
	// ErrNotEnoughStarted means that the started members would not form a quorum after the change.
	ErrNotEnoughStarted = errors.New("member: this change would leave too few started members for a quorum")
	// ErrUnhealthy means that a membership change could leave the cluster without a quorum: too few members have
	// been connected for long enough.
	ErrUnhealthy = errors.New("member: unhealthy cluster")
)

// reconfig changes the cluster's members (see section 8 of docs/protocol.md).
type reconfig struct {
	*env
	backend    *backend
	network    *network
	seq        *sequencerLink
	membership *membership
	handover   *handover

	// changeSem serializes membership changes, because raft accepts only one at a time.
	changeSem chan struct{}
	// outcomeUnknown is set while the outcome of a proposed membership change is unknown.
	outcomeUnknown atomic.Bool
	// lastReplace is when this member last replaced another. changeSem guards it.
	lastReplace time.Time
}

// memberChange is one membership change. Its JSON is part of the protocol between members.
type memberChange struct {
	Kind group.ConfChange `json:"kind"`
	Info Info             `json:"info"`
	// Promote is set if Kind is AddVoter and the change promotes a learner.
	// Publish is set if Kind is UpdateMember and the change sets the member's name and client URLs.
	Promote bool `json:"promote,omitempty"`
	Publish bool `json:"publish,omitempty"`
	// IsRetry is set if the request is a retry. A retry succeeds if the change has already been applied.
	IsRetry bool `json:"again,omitempty"`
}

// MemberAdd adds a member with these peer URLs, which must come from ParseURLs. It returns the new member and the
// updated member list.
func (m *Member) MemberAdd(ctx context.Context, peerURLs []string, learner bool) (Info, []Info, error) {
	kind := group.AddVoter
	if learner {
		kind = group.AddLearner
	}
	for now := m.cfg.Clock.Now(); ; now = now.Add(time.Second) {
		info := Info{ID: identity.AddedMemberID(peerURLs, now), PeerURLs: peerURLs}
		members, err := m.reconfig.request(ctx, memberChange{Kind: kind, Info: info})
		// The ID is a hash of the URLs and the time in seconds, so it can collide with the ID of a member that was just
		// removed. In that case, retry with a later time to get a different ID.
		if errors.Is(err, ErrMemberExists) && ctx.Err() == nil {
			continue
		}
		info.IsLearner = learner
		return info, members, err
	}
}

// MemberRemove removes a member, and returns the remaining members.
func (m *Member) MemberRemove(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.RemoveReplica, Info: Info{ID: id}})
}

// MemberUpdate sets a member's peer URLs.
func (m *Member) MemberUpdate(ctx context.Context, id uint64, peerURLs []string) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.UpdateMember, Info: Info{ID: id, PeerURLs: peerURLs}})
}

// MemberPromote makes a learner a voter.
func (m *Member) MemberPromote(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.AddVoter, Info: Info{ID: id}, Promote: true})
}

// request asks the sequencer for a membership change, and returns the resulting members.
func (rc *reconfig) request(ctx context.Context, change memberChange) ([]Info, error) {
	ctx, cancel := rc.withRequestTimeout(ctx)
	defer cancel()
	for {
		reply, err := rc.seq.call(ctx, methodMembers, mustJSON(change))
		if err == nil {
			return decodeMembers(reply)
		}
		if change.Kind == group.RemoveReplica && change.Info.ID == rc.id.MemberID &&
			(rc.isApplied(change) || errors.Is(rc.err(), ErrRemoved)) {
			// This member might never apply its own removal, so the local list may still include it.
			isThis := func(i Info) bool { return i.ID == rc.id.MemberID }
			return slices.DeleteFunc(rc.membership.list(), isThis), nil
		}
		if !errors.Is(err, group.ErrLeaderChanged) || ctx.Err() != nil {
			return nil, err
		}
		// The sequencer changed, so it is unknown whether this attempt took effect. Mark the next attempt as a retry,
		// so that it succeeds if the change is already applied.
		change.IsRetry = true
	}
}

// LinearizableMembers returns the cluster's members, including every change that was acknowledged before the call.
func (m *Member) LinearizableMembers(ctx context.Context) ([]Info, error) {
	return m.reconfig.linearizableMembers(ctx)
}

func (rc *reconfig) linearizableMembers(ctx context.Context) ([]Info, error) {
	reply, err := rc.seq.callIdempotent(ctx, methodLinearizableMembers, nil)
	if err != nil {
		return nil, err
	}
	return decodeMembers(reply)
}

// serveLinearizableMembers returns the encoded member list. It first confirms that this member is still the sequencer,
// because any other member's list may lack acknowledged changes.
func (rc *reconfig) serveLinearizableMembers(ctx context.Context) ([]byte, error) {
	if _, err := rc.seq.localPoint(ctx, 0); err != nil {
		return nil, err
	}
	return rc.membership.encode()
}

// begin waits until no other membership change is in progress, or ctx ends.
func (rc *reconfig) begin(ctx context.Context) error {
	select {
	case rc.changeSem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return rc.cause(ctx)
	}
}

func (rc *reconfig) end() { <-rc.changeSem }

// serveChange runs at the sequencer. It carries out a membership change that a member sent with [reconfig.request].
func (rc *reconfig) serveChange(ctx context.Context, payload []byte) ([]byte, error) {
	var change memberChange
	if err := json.Unmarshal(payload, &change); err != nil {
		return nil, err
	}
	return rc.exclusively(ctx, func() error {
		if change.IsRetry && rc.isApplied(change) {
			return nil
		}
		err := rc.makeChange(ctx, change)
		if change.Promote {
			rc.metrics.observePromotion(err)
		}
		return err
	})
}

// exclusively calls fn at the sequencer, while no other membership change is in progress. It returns the encoded member
// list once all groups have fn's changes.
func (rc *reconfig) exclusively(ctx context.Context, fn func() error) ([]byte, error) {
	if err := rc.begin(ctx); err != nil {
		return nil, err
	}
	defer rc.end()
	if !rc.seq.isLocal.Load() {
		return nil, group.ErrNotSequencer
	}
	if err := rc.settle(ctx); err != nil {
		return nil, err
	}
	if err := fn(); err != nil {
		return nil, err
	}
	if err := rc.reconcileReplicas(ctx, rc.backend.core.Replicas()); err != nil {
		return nil, err
	}
	if err := rc.commitExtraEntry(ctx); err != nil {
		return nil, err
	}
	return rc.membership.encode()
}

// settle waits until any earlier membership change has either been applied or been lost for good. This is needed
// because a change can commit after its request has timed out, and the next change must be checked against the final
// member list.
func (rc *reconfig) settle(ctx context.Context) error {
	if !rc.outcomeUnknown.Load() {
		return nil
	}
	// Propose an empty entry and wait until it is applied. Raft applies entries in order, so by then every earlier
	// proposal is applied or lost.
	var applied atomic.Bool
	err := rc.proposeUntil(ctx, applied.Load, func() {
		rc.backend.core.SpreadCommitIndex(func() {
			applied.Store(true)
			rc.membership.changed.Notify()
		})
	})
	rc.outcomeUnknown.Store(err != nil)
	return err
}

// commitExtraEntry commits an empty entry in each group after a membership change. Appending the entry makes a member
// save the group's commit index. So after a crash, the member still knows that the change was committed. Without the
// extra entry, members could restart with the old membership and be unable to elect a leader.
func (rc *reconfig) commitExtraEntry(ctx context.Context) error {
	// With one or two voters, the extra entry is unnecessary: every election involves this member, which knows the new
	// membership. If no quorum is reachable, the entry cannot commit, so report success at once, as etcd does.
	if len(rc.backend.core.Replicas().Voters) <= 2 || !rc.network.canElect() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rc.cfg.electionTimeout())
	defer cancel()
	noted := make([]atomic.Bool, len(rc.backend.replicas))
	all := func() bool {
		return !slices.ContainsFunc(rc.backend.replicas, func(r *replica) bool { return !noted[r.id-mvcc.CoreGroup].Load() })
	}
	err := rc.proposeUntil(ctx, all, func() {
		for i, r := range rc.backend.replicas {
			if !noted[i].Load() {
				r.SpreadCommitIndex(func() {
					noted[i].Store(true)
					rc.membership.changed.Notify()
				})
			}
		}
	})
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, group.ErrTimeout) {
		// Ignore the timeout. The membership change has already succeeded, and this step is only a precaution.
		return nil
	}
	return err
}

// isApplied reports whether core has already added, promoted or removed the member as requested. For an update, such as
// new URLs, it always returns false. An update is safe to apply twice.
func (rc *reconfig) isApplied(change memberChange) bool {
	r, id := rc.backend.core.Replicas(), change.Info.ID
	switch change.Kind {
	case group.AddVoter:
		return slices.Contains(r.Voters, id)
	case group.AddLearner:
		return slices.Contains(r.Learners, id)
	case group.RemoveReplica:
		return rc.membership.isRemoved(id)
	default:
		return false
	}
}

// makeChange checks a membership change, prepares the other groups for it, and then changes the core group.
func (rc *reconfig) makeChange(ctx context.Context, change memberChange) error {
	if err := rc.checkChange(ctx, &change); err != nil {
		return err
	}
	if change.Kind == group.RemoveReplica && change.Info.ID == rc.id.MemberID {
		// Make another member the sequencer first. A sequencer that removed itself could stop while the groups still
		// need its vote.
		if to := rc.handover.successor(ctx); to != 0 {
			if rc.handover.pauseAndTransfer(ctx, to) == nil && !rc.cfg.SpreadLeaders {
				rc.handover.transferGroupLeadership(ctx)
			}
			return group.ErrNotSequencer // The caller retries at the new leader.
		}
		if len(rc.handover.candidates(ctx)) > 0 {
			return ErrUnhealthy // Other voters are reachable, but none is ready to take over.
		}
	}
	return rc.carryOut(ctx, change)
}

// carryOut makes a membership change that has been checked.
func (rc *reconfig) carryOut(ctx context.Context, change memberChange) error {
	// Confirm that there is a quorum. Otherwise the change could stay in the log, and take effect long after the caller
	// has timed out.
	if _, err := rc.seq.localPoint(ctx, 0); err != nil {
		return cmp.Or(rc.cause(ctx), err)
	}
	// Finish any interrupted change first.
	if err := rc.reconcileReplicas(ctx, rc.backend.core.Replicas()); err != nil {
		return err
	}
	// Remove the member from the other groups first, because removing it from core deletes its address. The other
	// groups need the address for as long as the member belongs to them (see section 8 of docs/protocol.md).
	if change.Kind == group.RemoveReplica {
		if err := rc.reconcileReplicas(ctx, rc.backend.core.Replicas().Without(change.Info.ID)); err != nil {
			return err
		}
	}
	return rc.changeCore(ctx, change)
}

// changeCore proposes a membership change to the core group, and waits until this member has applied it.
func (rc *reconfig) changeCore(ctx context.Context, change memberChange) error {
	id := change.Info.ID
	done := func() bool {
		r := rc.backend.core.Replicas()
		existing, found := identity.Find(rc.membership.list(), id)
		infoMatches := found && string(mustJSON(existing)) == string(mustJSON(change.Info))
		switch change.Kind {
		case group.AddVoter:
			return slices.Contains(r.Voters, id) && infoMatches
		case group.AddLearner:
			return slices.Contains(r.Learners, id) && infoMatches
		case group.RemoveReplica:
			return !r.Has(id) && !found
		default:
			return infoMatches
		}
	}
	err := rc.proposeUntil(ctx, done, func() {
		rc.outcomeUnknown.Store(true)
		rc.backend.core.ProposeConfChange(rc.backend.core.Replicas(), change.Kind, id, mustJSON(change.Info))
	})
	if err == nil {
		rc.outcomeUnknown.Store(false)
	}
	return err
}

// reconcileReplicas changes the replicas of every group except core to the given set.
func (rc *reconfig) reconcileReplicas(ctx context.Context, to group.Replicas) error {
	for _, r := range rc.backend.replicas[1:] {
		err := rc.proposeUntil(ctx,
			func() bool { return r.Replicas().Equal(to) },
			func() {
				from := r.Replicas()
				if change, id, ok := nextConfChange(from, to); ok {
					r.ProposeConfChange(from, change, id, nil)
				}
			})
		if err != nil {
			return err
		}
	}
	return nil
}

// nextConfChange returns the next step in turning one set of replicas into another. Additions come before removals, so
// that the group does not shrink temporarily.
func nextConfChange(from, to group.Replicas) (change group.ConfChange, id uint64, ok bool) {
	for _, id := range to.Voters {
		if !slices.Contains(from.Voters, id) {
			return group.AddVoter, id, true
		}
	}
	for _, id := range to.Learners {
		if !from.Has(id) {
			return group.AddLearner, id, true
		}
	}
	for _, id := range slices.Concat(from.Voters, from.Learners) {
		if !to.Has(id) {
			return group.RemoveReplica, id, true
		}
	}
	return 0, 0, false
}

// proposeUntil calls propose until isDone returns true. One call might not be enough, because raft drops a
// configuration change while another is pending.
func (rc *reconfig) proposeUntil(ctx context.Context, isDone func() bool, propose func()) error {
	ctx, cancel := rc.withRequestTimeout(ctx)
	defer cancel()
	for {
		membersChanged := rc.membership.changed.Wait()
		if isDone() {
			return nil
		}
		if !rc.seq.isLocal.Load() {
			return group.ErrLeaderChanged
		}
		if ctx.Err() != nil {
			// Do not propose the change after ctx has ended. The client may already have been told that the change
			// failed.
			return rc.cause(ctx)
		}
		propose()
		if err := rc.await(ctx, membersChanged, rc.cfg.TickInterval); err != nil {
			return err
		}
	}
}

// reconcileWithCore runs in the background, and gives every raft group the same voters and learners as core. The groups
// can differ if a crash interrupts a membership change.
func (rc *reconfig) reconcileWithCore(ctx context.Context) {
	for {
		seqChanged, membersChanged := rc.seq.changed.Wait(), rc.membership.changed.Wait()
		if rc.seq.isLocal.Load() && rc.begin(ctx) == nil {
			// Wait for any pending membership change before copying core's members to the other groups. A removal
			// changes the other groups before it changes core, so copying midway would add the removed member back.
			err := rc.settle(ctx)
			if err == nil {
				err = rc.reconcileReplicas(ctx, rc.backend.core.Replicas())
			}
			if err != nil {
				rc.cfg.Logger.Debug("some groups do not have the same replicas as the core group yet", "error", err)
			}
			rc.end()
		}
		// Wait with a timeout, because neither channel is signalled when a membership change is abandoned.
		if rc.awaitEither(ctx, seqChanged, membersChanged, rc.cfg.electionTimeout()) != nil {
			return
		}
	}
}
