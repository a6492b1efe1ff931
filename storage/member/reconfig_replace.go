package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/peer"
)

var errNoHealthyQuorum = errors.New("the other members are not a healthy quorum")

// serveReplace answers a member under repair. Any member can, with the sequencer's help.
func (h handler) serveReplace(ctx context.Context, payload []byte) ([]byte, error) {
	var q peerapi.ReplaceRequest
	if err := json.Unmarshal(payload, &q); err != nil || q.NewID == 0 {
		return nil, errors.New("member: received a malformed request for a replacement")
	}
	answer, err := h.replace(ctx, q)
	if errors.Is(err, ErrMemberExists) {
		return nil, toRemote(err)
	}
	if err != nil {
		answer = peerapi.ReplaceAnswer{Refusal: err.Error()}
	}
	return mustJSON(answer), nil
}

func (h handler) replace(ctx context.Context, q peerapi.ReplaceRequest) (peerapi.ReplaceAnswer, error) {
	m := h.m
	if err := m.membership.awaitReplay(ctx); err != nil {
		return peerapi.ReplaceAnswer{}, err
	}
	cluster := m.membership.describe()
	cluster.Formats = m.Formats()
	if q.ClusterID != 0 && q.ClusterID != cluster.ClusterID {
		return peerapi.ReplaceAnswer{}, fmt.Errorf("the other members belong to cluster %s, not to %s; to join theirs, move the data directory away",
			FormatID(cluster.ClusterID), FormatID(q.ClusterID))
	}
	// The IDs follow from the flags, so they are the same after a restore, or after all other members have lost their data.
	if seen, ok := q.Seen[m.id.MemberID]; ok && m.guards.Mark().IsReborn(&seen) || cluster.Origin.Admit(string(q.Origin.Encode())) != nil {
		return peerapi.ReplaceAnswer{}, startup.ErrLastCopy
	}
	if err := cmp.Or(cluster.CheckRoutes(q.Routes), checkCanRead(q.Formats, cluster.Formats)); err != nil {
		return peerapi.ReplaceAnswer{}, err
	}
	// A person may have made the replacement. The cluster might have no quorum until that new member joins.
	if listed := identity.At(cluster.Members, q.PeerURLs); len(listed) == 1 && listed[0].Name == "" && listed[0].ID != q.OldID {
		return peerapi.ReplaceAnswer{ID: listed[0].ID, Cluster: cluster}, m.reconfig.confirmReplace(ctx, listed[0], q)
	}
	if m.Leader() == 0 {
		return peerapi.ReplaceAnswer{}, errNoHealthyQuorum
	}
	seen := m.gate.MarkOf(q.OldID)
	reply, err := m.seq.callIdempotent(ctx, peerapi.MethodReplace, mustJSON(q))
	if err == nil {
		cluster.Members, err = decodeMembers(reply)
	}
	return peerapi.ReplaceAnswer{ID: q.NewID, Cluster: cluster, Seen: seen}, err
}

// serveReplace runs at the sequencer. It adds the new member as a learner, and then removes the old one. In this order
// the peer URLs are listed after any crash, so a caller that is not listed was removed on purpose.
func (rc *reconfig) serveReplace(ctx context.Context, payload []byte) ([]byte, error) {
	var q peerapi.ReplaceRequest
	if err := json.Unmarshal(payload, &q); err != nil {
		return nil, err
	}
	return rc.exclusively(ctx, func() error {
		members := rc.membership.list()
		added, isAdded := identity.Find(members, q.NewID)
		old := slices.DeleteFunc(identity.At(members, q.PeerURLs), func(i Info) bool { return i.ID == q.NewID })
		switch {
		case rc.membership.isRemoved(q.NewID), isAdded && (!added.IsLearner || added.HasServed()):
			return ErrMemberExists // The caller's directory was rolled back to the middle of an earlier repair.
		case len(old) == 0 && isAdded:
			return nil
		case len(old) == 0 && q.AutoJoin && rc.cfg.AutoJoin:
			return rc.addJoiner(ctx, q)
		case len(old) == 0:
			return fmt.Errorf("the cluster has no member with the peer URLs %v; add it with etcdctl member add", q.PeerURLs)
		}
		if err := rc.checkReplace(members, old, q.NewID); err != nil {
			return err
		}
		added = Info{ID: q.NewID, Name: q.Name, PeerURLs: old[0].PeerURLs, Home: old[0].Home}
		for _, i := range old {
			if err := rc.confirmReplace(ctx, i, q); err != nil {
				return err
			}
			if !i.IsLearner || i.Replaces != 0 {
				added.Replaces = i.ID
			}
		}
		rc.cfg.Logger.Warn("replacing a member that cannot use its data", "name", q.Name, "member", FormatID(old[0].ID), "new_member", FormatID(q.NewID))
		rc.lastReplace = rc.cfg.Clock.Now()
		var err error
		if !isAdded {
			err = rc.carryOut(ctx, memberChange{Kind: group.AddLearner, Info: added})
		}
		for _, i := range old {
			if err == nil {
				err = rc.carryOut(ctx, memberChange{Kind: group.RemoveReplica, Info: Info{ID: i.ID}})
			}
		}
		return err
	})
}

// rejoinTimeout is how long a replacement that does not connect keeps the next one waiting.
const rejoinTimeout = 30 * time.Second

// checkReplace returns an error if the old members cannot be replaced now.
func (rc *reconfig) checkReplace(members, old []Info, newID uint64) error {
	var others []Info
	for _, i := range members {
		_, isOld := identity.Find(old, i.ID)
		switch {
		case isOld && (i.ID == rc.id.MemberID || rc.network.peers.HasConnection(i.ID)):
			return fmt.Errorf("another process still runs as member %s; stop one of the two", FormatID(i.ID))
		case isOld, i.ID == newID:
		case !i.IsLearner:
			others = append(others, i)
		case i.Replaces != 0 && (!rc.network.isUnreachable(i.ID) || rc.cfg.Clock.Since(rc.lastReplace) < rejoinTimeout):
			return fmt.Errorf("member %s is being repaired, and only one is repaired at a time", i.Name)
		}
	}
	if !rc.cfg.LaxReconfig && rc.network.countHealthy(others, min(healthInterval, 5*rc.cfg.electionTimeout())) <= len(identity.Voters(members))/2 {
		return errNoHealthyQuorum
	}
	return nil
}

// confirmReplace checks that the request comes from the process that answers at the member's peer URLs. Before it
// answers, that process durably gives up its old ID.
func (rc *reconfig) confirmReplace(ctx context.Context, old Info, q peerapi.ReplaceRequest) error {
	ctx, cancel := rc.withRequestTimeout(ctx)
	defer cancel()
	if _, err := peer.Ask(ctx, old.PeerURLs, rc.cfg.dialConfig(), peerapi.MethodConfirmReplace, mustJSON(q.NewID)); err != nil {
		return fmt.Errorf("the request was not confirmed at %v, where another process may be listening: %w", old.PeerURLs, err)
	}
	return nil
}

// addJoiner adds the caller as a learner that promotes itself when it has caught up.
//
// REQUIRES: the caller runs inside [reconfig.exclusively], and no member has one of q's peer URLs.
func (rc *reconfig) addJoiner(ctx context.Context, q peerapi.ReplaceRequest) error {
	urls, err := ParseURLs(q.PeerURLs)
	if err != nil {
		return err
	}
	change := memberChange{Kind: group.AddLearner, Info: Info{ID: q.NewID, Name: q.Name, PeerURLs: urls, Replaces: q.NewID}}
	if err := rc.checkChange(ctx, &change); err != nil {
		return err
	}
	if err := rc.confirmReplace(ctx, change.Info, q); err != nil {
		return err
	}
	rc.cfg.Logger.Info("adding a member that asks to join", "name", q.Name, "member", FormatID(q.NewID))
	return rc.carryOut(ctx, change)
}
