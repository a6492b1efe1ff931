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
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Errors of changes of the members, which are etcd's.
var (
	// ErrRemoved ends a member that was removed from its cluster.
	ErrRemoved = errors.New("member: this member was removed from the cluster")
	// ErrMemberNotFound says that there is no such member.
	ErrMemberNotFound = errors.New("member: no such member")
	// ErrMemberExists says that a member was there, or is, with the id.
	ErrMemberExists = errors.New("member: the member is there already")
	// ErrPeerURLExists says that another member has a peer URL.
	ErrPeerURLExists = errors.New("member: a member has this peer URL already")
	// ErrNotLearner says that a member to promote is none.
	ErrNotLearner = errors.New("member: only a learner can be promoted")
	// ErrLearnerNotReady says that a learner lags too far behind to be promoted.
	ErrLearnerNotReady = errors.New("member: the learner is not in sync with the leader yet")
	// ErrTooManyLearners says that there are as many as there may be.
	ErrTooManyLearners = errors.New("member: too many learners")
	// ErrNotEnoughStarted says that a change would lose the quorum, because too few
	// members have been started.
	ErrNotEnoughStarted = errors.New("member: not enough started members")
	// ErrUnhealthy says that a change might lose the quorum, because too few members
	// have been connected for long enough.
	ErrUnhealthy = errors.New("member: unhealthy cluster")
)

// reconfig changes the cluster's members (docs/protocol.md, 8).
type reconfig struct {
	*env
	backend    *backend
	network    *network
	seq        *sequencerLink
	membership *membership
	handover   *handover

	// changing holds a token during a change, because raft takes one at a time.
	changing chan struct{}
}

// memberChange is one change of the members.
type memberChange struct {
	Kind group.ConfChange `json:"kind"`
	Info Info             `json:"info"`
	// Promote says that AddVoter is for a learner; Publish that UpdateMember is
	// about the name and the client URLs.
	Promote bool `json:"promote,omitempty"`
	Publish bool `json:"publish,omitempty"`
	// Again says that nobody knows what came of an attempt before: what it may have
	// made is no reason to refuse.
	Again bool `json:"again,omitempty"`
}

// MemberAdd adds a member with these peer URLs, which must be as ParseURLs
// returns them, and returns it with all members.
func (m *Member) MemberAdd(ctx context.Context, peerURLs []string, learner bool) (Info, []Info, error) {
	kind := group.AddVoter
	if learner {
		kind = group.AddLearner
	}
	for now := m.cfg.Clock.Now(); ; now = now.Add(time.Second) {
		info := Info{ID: addedMemberID(peerURLs, now), PeerURLs: peerURLs}
		members, err := m.reconfig.request(ctx, memberChange{Kind: kind, Info: info})
		// A member with these URLs was added in the same second, by somebody's clock, and
		// removed. Its id never comes back.
		if errors.Is(err, ErrMemberExists) && ctx.Err() == nil {
			continue
		}
		info.IsLearner = learner
		return info, members, err
	}
}

// MemberRemove removes a member, and returns the others.
func (m *Member) MemberRemove(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.RemoveReplica, Info: Info{ID: id}})
}

// MemberUpdate gives a member other peer URLs.
func (m *Member) MemberUpdate(ctx context.Context, id uint64, peerURLs []string) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.UpdateMember, Info: Info{ID: id, PeerURLs: peerURLs}})
}

// MemberPromote makes a learner a voter.
func (m *Member) MemberPromote(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.request(ctx, memberChange{Kind: group.AddVoter, Info: Info{ID: id}, Promote: true})
}

// request has the sequencer make a change, and returns the members after
// it. A change of the members often takes the sequencer's lead, or the connection
// to it, away: it is asked for again, of the sequencer then.
func (rc *reconfig) request(ctx context.Context, change memberChange) ([]Info, error) {
	ctx, cancel := rc.bounded(ctx)
	defer cancel()
	var reply []byte
	for {
		payload, err := json.Marshal(change)
		if err != nil {
			return nil, err
		}
		reply, err = rc.seq.call(ctx, methodMembers, payload)
		if err == nil {
			break
		}
		if change.Kind == group.RemoveReplica && change.Info.ID == rc.id.MemberID &&
			(rc.isMade(change) || errors.Is(rc.err(), ErrRemoved)) {
			// The others talk with this one no more, which may not even have come to its
			// removal.
			isThis := func(i Info) bool { return i.ID == rc.id.MemberID }
			return slices.DeleteFunc(rc.membership.list(), isThis), nil
		}
		if !errors.Is(err, group.ErrLeaderChanged) || ctx.Err() != nil {
			return nil, err
		}
		change.Again = true
	}
	return decodeMembers(reply)
}

// serveMembersNow is MembersNow at the sequencer. Who confirms that it is the sequencer has
// applied what was acknowledged.
func (rc *reconfig) serveMembersNow(ctx context.Context) ([]byte, error) {
	if _, err := rc.seq.localPoint(ctx, 0); err != nil {
		return nil, err
	}
	return rc.membership.encode()
}

// begin waits until no other change of the members is under way, or ctx ends.
func (rc *reconfig) begin(ctx context.Context) error {
	select {
	case rc.changing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return rc.cause(ctx)
	}
}

func (rc *reconfig) end() { <-rc.changing }

// serveChange is request at the sequencer.
func (rc *reconfig) serveChange(ctx context.Context, payload []byte) ([]byte, error) {
	var change memberChange
	if err := json.Unmarshal(payload, &change); err != nil {
		return nil, err
	}
	if err := rc.begin(ctx); err != nil {
		return nil, err
	}
	defer rc.end()
	if !rc.seq.isLocal.Load() {
		return nil, group.ErrNotSequencer
	}
	if !change.Again || !rc.isMade(change) {
		err := rc.makeChange(ctx, change)
		if change.Promote {
			rc.metrics.promotion(err)
		}
		if err != nil {
			return nil, err
		}
	}
	if err := rc.followInAll(ctx, rc.backend.core.Replicas()); err != nil {
		return nil, err
	}
	if err := rc.noteChange(ctx); err != nil {
		return nil, err
	}
	return rc.membership.encode()
}

// noteChange returns once an entry is committed in each group behind the change. The members that have
// such an entry know after a crash that the change is committed. So any majority of the new members
// can elect a leader, however soon after the answer all were killed. A cluster of two needs no such entry: a
// majority is both of them.
//
// As in etcd, a change that loses the quorum, because the new member was never started, is answered all the
// same. That has to be at once: without a quorum this member soon stops leading. A quorum that is lost
// meanwhile is not waited for longer than an election timeout.
func (rc *reconfig) noteChange(ctx context.Context) error {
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
				r.Mark(func() {
					noted[i].Store(true)
					rc.membership.changed.notify()
				})
			}
		}
	})
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, group.ErrTimeout) {
		return nil // The change is made.
	}
	return err
}

// isMade says whether core has a change, except another row of a member, which may
// be written again.
func (rc *reconfig) isMade(change memberChange) bool {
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

// makeChange makes a change in core, and in every group what must come before.
func (rc *reconfig) makeChange(ctx context.Context, change memberChange) error {
	if err := rc.checkChange(ctx, &change); err != nil {
		return err
	}
	if change.Kind == group.RemoveReplica && change.Info.ID == rc.id.MemberID {
		// Who removes stays: it has applied the removal in every group before the
		// member that goes stops, which may have been needed to commit it. Of two
		// members the other might never learn that it was.
		if to := rc.handover.successor(ctx); to != 0 {
			if rc.handover.moveLead(ctx, to) == nil && !rc.cfg.SpreadLeaders {
				rc.handover.giveGroups(ctx)
			}
			return group.ErrNotSequencer // The caller asks again, whichever member leads now.
		}
		if len(rc.handover.candidates(ctx)) > 0 {
			return ErrUnhealthy // those that stay lag: they could not go on without it
		}
	}
	// Without a quorum the change would stay in the log, and take effect when the quorum is back,
	// long after its caller was told of a timeout.
	if _, err := rc.seq.localPoint(ctx, 0); err != nil {
		return cmp.Or(rc.cause(ctx), err)
	}
	// What a change before has left is finished first. Who comes does so in core
	// first, and who goes leaves core last: so core's members are there to reach
	// the quorum of every other group (docs/protocol.md, 8).
	if err := rc.followInAll(ctx, rc.backend.core.Replicas()); err != nil {
		return err
	}
	if change.Kind == group.RemoveReplica {
		if err := rc.followInAll(ctx, rc.backend.core.Replicas().Without(change.Info.ID)); err != nil {
			return err
		}
	}
	return rc.changeCore(ctx, change)
}

// changeCore makes the change in core.
func (rc *reconfig) changeCore(ctx context.Context, change memberChange) error {
	id := change.Info.ID
	done := func() bool {
		r := rc.backend.core.Replicas()
		have, found := find(rc.membership.list(), id)
		same := found && string(have.row()) == string(change.Info.row())
		switch change.Kind {
		case group.AddVoter:
			return slices.Contains(r.Voters, id) && same
		case group.AddLearner:
			return slices.Contains(r.Learners, id) && same
		case group.RemoveReplica:
			return !r.Has(id) && !found
		default:
			return same
		}
	}
	return rc.proposeUntil(ctx, done, func() {
		rc.backend.core.ProposeConfChange(rc.backend.core.Replicas(), change.Kind, id, change.Info.row())
	})
}

// followInAll brings the replicas of every other group to those of to, one step
// at a time.
func (rc *reconfig) followInAll(ctx context.Context, to group.Replicas) error {
	for _, r := range rc.backend.replicas[1:] {
		err := rc.proposeUntil(ctx,
			func() bool { return r.Replicas().Equal(to) },
			func() {
				from := r.Replicas()
				if change, id, ok := step(from, to); ok {
					r.ProposeConfChange(from, change, id, nil)
				}
			})
		if err != nil {
			return err
		}
	}
	return nil
}

// step returns the next step from one set of replicas to another. Who comes goes
// before who leaves, so that the quorum is not made smaller on the way.
func step(from, to group.Replicas) (change group.ConfChange, id uint64, ok bool) {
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
	for _, id := range append(slices.Clone(from.Voters), from.Learners...) {
		if !to.Has(id) {
			return group.RemoveReplica, id, true
		}
	}
	return 0, 0, false
}

// proposeUntil proposes, again and again, until done says that it has come about. Raft
// takes a change when the one before is applied, and drops it otherwise.
func (rc *reconfig) proposeUntil(ctx context.Context, done func() bool, propose func()) error {
	ctx, cancel := rc.bounded(ctx)
	defer cancel()
	for {
		changed := rc.membership.changed.wait()
		if done() {
			return nil
		}
		if !rc.seq.isLocal.Load() {
			return group.ErrLeaderChanged
		}
		if ctx.Err() != nil {
			return rc.cause(ctx) // The caller may have been told that it has failed.
		}
		propose()
		if err := rc.await(ctx, changed, rc.cfg.TickInterval); err != nil {
			return err
		}
	}
}

// followCore brings the groups' replicas to core's wherever they differ: a
// change that a crash has left half made.
func (rc *reconfig) followCore(ctx context.Context) {
	for {
		news, changed := rc.seq.changed.wait(), rc.membership.changed.wait()
		if rc.seq.isLocal.Load() && rc.begin(ctx) == nil {
			if err := rc.followInAll(ctx, rc.backend.core.Replicas()); err != nil {
				rc.cfg.Logger.Debug("groups do not have core's replicas yet", "error", err)
			}
			rc.end()
		}
		// A change that is given up half made tells nobody.
		timer := rc.cfg.Clock.NewTimer(rc.cfg.electionTimeout())
		select {
		case <-ctx.Done():
		case <-news:
		case <-changed:
		case <-timer.C():
		}
		timer.Stop()
		if ctx.Err() != nil {
			return
		}
	}
}
