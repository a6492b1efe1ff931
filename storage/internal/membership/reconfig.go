package membership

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
	"github.com/pebbledash/pebbledash/storage/internal/leadership"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// ReconfigConfig configures a [Reconfig].
type ReconfigConfig struct {
	// Dial configures the calls to a member that has not joined yet.
	Dial peer.DialConfig
	// OnPromotion receives the outcome of each attempt to promote a learner.
	OnPromotion func(error)
	// These settings are those of member.Config.
	MaxLearners                          int
	LaxReconfig, AutoJoin, SpreadLeaders bool
}

// Reconfig changes the cluster's members (see section 8 of docs/protocol.md).
type Reconfig struct {
	env      *node.Env
	replicas *replica.Set
	network  *link.Network
	roster   *Roster
	seq      *link.Sequencer
	handover *leadership.Handover
	cfg      ReconfigConfig

	// changeSem serializes membership changes, because raft accepts only one at a time.
	changeSem      chan struct{}
	outcomeUnknown atomic.Bool
	// lastReplace is when this member last replaced another. changeSem guards it.
	lastReplace time.Time
}

// NewReconfig returns a Reconfig for the members in roster. The caller must run [Reconfig.ReconcileWithCore].
func NewReconfig(roster *Roster, seq *link.Sequencer, handover *leadership.Handover, cfg ReconfigConfig) *Reconfig {
	return &Reconfig{
		env: roster.env, replicas: roster.replicas, network: roster.network,
		roster: roster, seq: seq, handover: handover, cfg: cfg,
		changeSem: make(chan struct{}, 1),
	}
}

// IsOutcomeUnknown reports whether this member has proposed a membership change that may still be applied.
func (rc *Reconfig) IsOutcomeUnknown() bool { return rc.outcomeUnknown.Load() }

// Change is one membership change. Its JSON is part of the protocol between members.
type Change struct {
	Kind group.ConfChange `json:"kind"`
	Info identity.Info    `json:"info"`
	// Promote is set if Kind is AddVoter and the change promotes a learner.
	// Publish is set if Kind is UpdateMember and the change sets the member's name and client URLs.
	Promote bool `json:"promote,omitempty"`
	Publish bool `json:"publish,omitempty"`
	// IsRetry is set if the request is a retry. A retry succeeds if the change has already been applied.
	IsRetry bool `json:"again,omitempty"`
}

// Request asks the sequencer for a membership change, and returns the resulting members.
func (rc *Reconfig) Request(ctx context.Context, change Change) ([]identity.Info, error) {
	ctx, cancel := rc.env.WithRequestTimeout(ctx)
	defer cancel()
	for {
		reply, err := rc.seq.Call(ctx, peerapi.MethodMembers, peerapi.Encode(change))
		if err == nil {
			return DecodeMembers(reply)
		}
		if change.Kind == group.RemoveReplica && change.Info.ID == rc.env.ID.MemberID &&
			(rc.isApplied(change) || errors.Is(rc.env.Err(), peerapi.ErrRemoved)) {
			// This member might never apply its own removal, so the local list may still include it.
			isThis := func(i identity.Info) bool { return i.ID == rc.env.ID.MemberID }
			return slices.DeleteFunc(rc.roster.List(), isThis), nil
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
func (rc *Reconfig) LinearizableMembers(ctx context.Context) ([]identity.Info, error) {
	reply, err := rc.seq.CallConfirmed(ctx, peerapi.MethodLinearizableMembers, nil)
	if err != nil {
		return nil, err
	}
	return DecodeMembers(reply)
}

// ServeLinearizableMembers returns the encoded member list. It first confirms that this member is still the sequencer,
// because any other member's list may lack acknowledged changes.
func (rc *Reconfig) ServeLinearizableMembers(ctx context.Context) ([]byte, error) {
	if err := rc.seq.Confirm(ctx, 0); err != nil {
		return nil, err
	}
	return rc.roster.encode()
}

// Begin waits until no other membership change is in progress, or ctx ends.
func (rc *Reconfig) Begin(ctx context.Context) error {
	select {
	case rc.changeSem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return rc.env.Cause(ctx)
	}
}

// End lets the next membership change begin. Call it after each successful [Reconfig.Begin].
func (rc *Reconfig) End() { <-rc.changeSem }

// ServeChange runs at the sequencer. It carries out a membership change that a member sent with [Reconfig.Request].
func (rc *Reconfig) ServeChange(ctx context.Context, payload []byte) ([]byte, error) {
	var change Change
	if err := json.Unmarshal(payload, &change); err != nil {
		return nil, err
	}
	return rc.exclusively(ctx, func() error {
		if change.IsRetry && rc.isApplied(change) {
			return nil
		}
		err := rc.makeChange(ctx, change)
		if change.Promote {
			rc.cfg.OnPromotion(err)
		}
		return err
	})
}

// exclusively calls fn at the sequencer, while no other membership change is in progress. It returns the encoded member
// list once all groups have fn's changes.
func (rc *Reconfig) exclusively(ctx context.Context, fn func() error) ([]byte, error) {
	if err := rc.Begin(ctx); err != nil {
		return nil, err
	}
	defer rc.End()
	if !rc.seq.IsLocal() {
		return nil, group.ErrNotSequencer
	}
	if err := rc.settle(ctx); err != nil {
		return nil, err
	}
	if err := fn(); err != nil {
		return nil, err
	}
	if err := rc.reconcileReplicas(ctx, rc.replicas.Core.Replicas()); err != nil {
		return nil, err
	}
	if err := rc.commitExtraEntry(ctx); err != nil {
		return nil, err
	}
	return rc.roster.encode()
}

// settle waits until any earlier membership change has either been applied or been lost for good. This is needed
// because a change can commit after its request has timed out, and the next change must be checked against the final
// member list.
func (rc *Reconfig) settle(ctx context.Context) error {
	if !rc.outcomeUnknown.Load() {
		return nil
	}
	// Propose an empty entry and wait until it is applied. Raft applies entries in order, so by then every earlier
	// proposal is applied or lost.
	var applied atomic.Bool
	err := rc.proposeUntil(ctx, applied.Load, func() {
		rc.replicas.Core.SpreadCommitIndex(func() {
			applied.Store(true)
			rc.roster.changed.Notify()
		})
	})
	rc.outcomeUnknown.Store(err != nil)
	return err
}

// commitExtraEntry commits an empty entry in each group after a membership change. Appending the entry makes a member
// save the group's commit index. So after a crash, the member still knows that the change was committed. Without the
// extra entry, members could restart with the old membership and be unable to elect a leader.
func (rc *Reconfig) commitExtraEntry(ctx context.Context) error {
	// With one or two voters, the extra entry is unnecessary: every election involves this member, which knows the new
	// membership. If no quorum is reachable, the entry cannot commit, so report success at once, as etcd does.
	if len(rc.replicas.Core.Replicas().Voters) <= 2 || !rc.network.CanElect() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rc.env.ElectionTimeout())
	defer cancel()
	noted := make([]atomic.Bool, len(rc.replicas.All))
	all := func() bool {
		return !slices.ContainsFunc(rc.replicas.All, func(r *replica.Replica) bool { return !noted[r.GroupID-mvcc.CoreGroup].Load() })
	}
	err := rc.proposeUntil(ctx, all, func() {
		for i, r := range rc.replicas.All {
			if !noted[i].Load() {
				r.SpreadCommitIndex(func() {
					noted[i].Store(true)
					rc.roster.changed.Notify()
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
func (rc *Reconfig) isApplied(change Change) bool {
	r := rc.replicas.Core.Replicas()
	id := change.Info.ID
	switch change.Kind {
	case group.AddVoter:
		return slices.Contains(r.Voters, id)
	case group.AddLearner:
		return slices.Contains(r.Learners, id)
	case group.RemoveReplica:
		return rc.roster.IsRemoved(id)
	default:
		return false
	}
}

// makeChange checks a membership change, prepares the other groups for it, and then changes the core group.
func (rc *Reconfig) makeChange(ctx context.Context, change Change) error {
	if err := rc.checkChange(ctx, &change); err != nil {
		return err
	}
	if change.Kind == group.RemoveReplica && change.Info.ID == rc.env.ID.MemberID {
		// Make another member the sequencer first. A sequencer that removed itself could stop while the groups still
		// need its vote.
		if to := rc.handover.Successor(ctx); to != 0 {
			if rc.handover.PauseAndTransfer(ctx, to) == nil && !rc.cfg.SpreadLeaders {
				rc.handover.TransferGroupLeadership(ctx)
			}
			return group.ErrNotSequencer // The caller retries at the new leader.
		}
		if len(rc.handover.Candidates(ctx)) > 0 {
			return peerapi.ErrUnhealthy // Other voters are reachable, but none is ready to take over.
		}
	}
	return rc.carryOut(ctx, change)
}

// carryOut makes a membership change that has been checked.
func (rc *Reconfig) carryOut(ctx context.Context, change Change) error {
	// Confirm that there is a quorum. Otherwise the change could stay in the log, and take effect long after the caller
	// has timed out.
	if _, err := rc.seq.LocalPoint(ctx, 0); err != nil {
		return cmp.Or(rc.env.Cause(ctx), err)
	}
	// Finish any interrupted change first.
	if err := rc.reconcileReplicas(ctx, rc.replicas.Core.Replicas()); err != nil {
		return err
	}
	// Remove the member from the other groups first, because removing it from core deletes its address. The other
	// groups need the address for as long as the member belongs to them (see section 8 of docs/protocol.md).
	if change.Kind == group.RemoveReplica {
		if err := rc.reconcileReplicas(ctx, rc.replicas.Core.Replicas().Without(change.Info.ID)); err != nil {
			return err
		}
	}
	return rc.changeCore(ctx, change)
}

// changeCore proposes a membership change to the core group, and waits until this member has applied it.
func (rc *Reconfig) changeCore(ctx context.Context, change Change) error {
	id := change.Info.ID
	done := func() bool {
		r := rc.replicas.Core.Replicas()
		existing, found := identity.Find(rc.roster.List(), id)
		infoMatches := found && string(peerapi.Encode(existing)) == string(peerapi.Encode(change.Info))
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
		rc.replicas.Core.ProposeConfChange(rc.replicas.Core.Replicas(), change.Kind, id, peerapi.Encode(change.Info))
	})
	if err == nil {
		rc.outcomeUnknown.Store(false)
	}
	return err
}

// reconcileReplicas changes the replicas of every group except core to the given set.
func (rc *Reconfig) reconcileReplicas(ctx context.Context, to group.Replicas) error {
	for _, r := range rc.replicas.All[1:] {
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
func (rc *Reconfig) proposeUntil(ctx context.Context, isDone func() bool, propose func()) error {
	ctx, cancel := rc.env.WithRequestTimeout(ctx)
	defer cancel()
	for {
		membersChanged := rc.roster.changed.Wait()
		if isDone() {
			return nil
		}
		if !rc.seq.IsLocal() {
			return group.ErrLeaderChanged
		}
		if ctx.Err() != nil {
			// Do not propose the change after ctx has ended. The client may already have been told that the change
			// failed.
			return rc.env.Cause(ctx)
		}
		propose()
		if err := rc.env.Await(ctx, membersChanged, rc.env.TickInterval); err != nil {
			return err
		}
	}
}

// ReconcileWithCore runs in the background, and gives every raft group the same voters and learners as core. The groups
// can differ if a crash interrupts a membership change.
func (rc *Reconfig) ReconcileWithCore(ctx context.Context) {
	for {
		seqChanged := rc.seq.Changed()
		membersChanged := rc.roster.changed.Wait()
		if rc.seq.IsLocal() && rc.Begin(ctx) == nil {
			// Wait for any pending membership change before copying core's members to the other groups. A removal
			// changes the other groups before it changes core, so copying midway would add the removed member back.
			err := rc.settle(ctx)
			if err == nil {
				err = rc.reconcileReplicas(ctx, rc.replicas.Core.Replicas())
			}
			if err != nil {
				rc.env.Logger.Debug("some groups do not have the same replicas as the core group yet", "error", err)
			}
			rc.End()
		}
		// Wait with a timeout, because neither channel is signalled when a membership change is abandoned.
		if rc.env.AwaitEither(ctx, seqChanged, membersChanged, rc.env.ElectionTimeout()) != nil {
			return
		}
	}
}
