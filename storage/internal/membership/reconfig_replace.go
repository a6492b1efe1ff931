package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// ErrNoHealthyQuorum is a reason to refuse the replacement of a member.
var ErrNoHealthyQuorum = errors.New("the other members are not a healthy quorum")

// ServeReplace runs at the sequencer. It adds the new member as a learner, and then removes the old one. In this order
// the peer URLs are listed after any crash, so a caller that is not listed was removed on purpose.
func (rc *Reconfig) ServeReplace(ctx context.Context, payload []byte) ([]byte, error) {
	var q peerapi.ReplaceRequest
	if err := json.Unmarshal(payload, &q); err != nil {
		return nil, err
	}
	return rc.exclusively(ctx, func() error {
		members := rc.roster.List()
		added, isAdded := identity.Find(members, q.NewID)
		old := slices.DeleteFunc(identity.At(members, q.PeerURLs), func(i identity.Info) bool { return i.ID == q.NewID })
		isAutoJoin := q.AutoJoin && rc.cfg.AutoJoin
		switch {
		case q.Join && !isAutoJoin && len(old) == 0 && !isAdded && (rc.roster.IsRemoved(q.NewID) || rc.roster.IsRemoved(q.OldID)):
			return peerapi.ErrRemoved // It was retired while it joined, or while it waited for its repair.
		case rc.roster.IsRemoved(q.NewID), isAdded && (!added.IsLearner || added.HasServed()):
			return peerapi.ErrMemberExists // The caller's directory was rolled back to the middle of an earlier repair.
		case len(old) == 0 && isAdded:
			return nil
		case len(old) == 0 && (q.Join || isAutoJoin):
			return rc.addJoiner(ctx, q)
		case len(old) == 0:
			return fmt.Errorf("the cluster has no member with the peer URLs %v; add it with etcdctl member add", q.PeerURLs)
		}
		if err := rc.checkReplace(members, old, q.NewID); err != nil {
			return err
		}
		added = identity.Info{ID: q.NewID, Name: q.Name, PeerURLs: old[0].PeerURLs, Home: old[0].Home, Quota: old[0].Quota}
		added.Home.IsPermitted = false // A permit is for one repair.
		for _, i := range old {
			if err := rc.ConfirmReplace(ctx, i, q); err != nil {
				return err
			}
			if !i.IsLearner || i.Replaces != 0 {
				added.Replaces = i.ID
			}
		}
		rc.env.Logger.Warn("replacing a member that cannot use its data", "name", q.Name, "member", identity.FormatID(old[0].ID), "new_member", identity.FormatID(q.NewID))
		rc.lastReplace = rc.env.Clock.Now()
		var err error
		if !isAdded {
			err = rc.carryOut(ctx, Change{Kind: group.AddLearner, Info: added})
		}
		for _, i := range old {
			if err == nil {
				err = rc.carryOut(ctx, Change{Kind: group.RemoveReplica, Info: identity.Info{ID: i.ID}})
			}
		}
		return err
	})
}

// rejoinTimeout is how long a replacement that does not connect keeps the next one waiting.
const rejoinTimeout = 30 * time.Second

// checkReplace returns an error if the old members cannot be replaced now.
func (rc *Reconfig) checkReplace(members, old []identity.Info, newID uint64) error {
	var others []identity.Info
	for _, i := range members {
		_, isOld := identity.Find(old, i.ID)
		switch {
		case isOld && (i.ID == rc.env.ID.MemberID || rc.network.Peers().HasConnection(i.ID)):
			return fmt.Errorf("another process still runs as member %s; stop one of the two", identity.FormatID(i.ID))
		case isOld, i.ID == newID:
		case !i.IsLearner:
			others = append(others, i)
		case i.Replaces != 0 && (!rc.network.IsUnreachable(i.ID) || rc.env.Clock.Since(rc.lastReplace) < rejoinTimeout):
			return fmt.Errorf("member %s is being repaired, and only one is repaired at a time", i.Name)
		}
	}
	if !rc.cfg.LaxReconfig && rc.network.CountHealthy(others, min(healthInterval, 5*rc.env.ElectionTimeout())) <= len(identity.Voters(members))/2 {
		return ErrNoHealthyQuorum
	}
	return nil
}

// ConfirmReplace checks that the request comes from the process that answers at the member's peer URLs. Before it
// answers, that process durably gives up its old ID.
func (rc *Reconfig) ConfirmReplace(ctx context.Context, old identity.Info, q peerapi.ReplaceRequest) error {
	ctx, cancel := rc.cfg.Dial.WithTimeout(ctx, rc.env.RequestTimeout(), old.PeerURLs...)
	defer cancel()
	if _, err := peer.Ask(ctx, old.PeerURLs, rc.cfg.Dial, peerapi.MethodConfirmReplace, peerapi.Encode(q.NewID)); err != nil {
		return fmt.Errorf("the request was not confirmed at %v, where another process may be listening: %w", old.PeerURLs, err)
	}
	return nil
}

// addJoiner adds the caller as a learner that promotes itself when it has caught up.
//
// REQUIRES: the caller runs inside [Reconfig.exclusively], and no member has one of q's peer URLs.
func (rc *Reconfig) addJoiner(ctx context.Context, q peerapi.ReplaceRequest) error {
	urls, err := identity.ParseURLs(q.PeerURLs)
	if err != nil {
		return err
	}
	change := Change{Kind: group.AddLearner, Info: identity.Info{ID: q.NewID, Name: q.Name, PeerURLs: urls, Replaces: q.NewID}}
	members := rc.roster.List()
	if i := slices.IndexFunc(members, func(i identity.Info) bool { return i.Name == q.Name }); i >= 0 {
		return fmt.Errorf("the member at %v is named %q too: choose another --name, or retire that member (pebbledash members retire %s)",
			members[i].PeerURLs, q.Name, identity.FormatID(members[i].ID))
	}
	if err := rc.checkChange(ctx, &change); err != nil {
		return explainRefusedJoin(err, members)
	}
	if err := rc.ConfirmReplace(ctx, change.Info, q); err != nil {
		return fmt.Errorf("%w; check --initial-advertise-peer-urls, and that the other members can reach it", err)
	}
	rc.env.Logger.Info("adding a member that asks to join", "name", q.Name, "member", identity.FormatID(q.NewID))
	return rc.carryOut(ctx, change)
}

// explainRefusedJoin says what a joiner waits for. The result wraps no error, because only the code of that would be sent.
func explainRefusedJoin(err error, members []identity.Info) error {
	learner := slices.IndexFunc(members, func(i identity.Info) bool { return i.IsLearner })
	switch {
	case errors.Is(err, peerapi.ErrTooManyLearners) && learner < 0:
		return errors.New("a member joins as a learner, and the leader has --max-learners=0: raise that")
	case errors.Is(err, peerapi.ErrTooManyLearners):
		return fmt.Errorf("the member at %v must get its vote first (--max-learners); if it is gone, retire it (pebbledash members retire %s)",
			members[learner].PeerURLs, identity.FormatID(members[learner].ID))
	case errors.Is(err, peerapi.ErrUnhealthy):
		return fmt.Errorf("too few members have been connected for %v to be a quorum of the larger cluster; if one is lost, retire it first", healthInterval)
	}
	return err
}
