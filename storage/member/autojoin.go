package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/group"
)

// autoJoin is [join] with Config.AutoJoin. Unless the cluster expects this member, it returns a *DamageError, so that
// [Repair] waits for the cluster and asks it for a place.
func autoJoin(ctx context.Context, cfg Config, others []string) (Identity, joinResponse, error) {
	// A cluster that does not answer lists nobody.
	answer, askErr := fetchMemberList(ctx, cfg, others, currentMembers, cfg.ownPeerURLs())
	if err := ctx.Err(); err != nil {
		return Identity{}, answer, err
	}
	if askErr != nil {
		cfg.Logger.Warn("cannot get the list of members", "error", askErr)
	}
	if former, found := formerSelf(&cfg, answer); found {
		return Identity{}, answer, errEmptied(former, answer)
	}
	listed := membersAt(answer.Members, cfg.ownPeerURLs())
	if len(listed) != 1 {
		return Identity{}, answer, &DamageError{verdict: verdict{Harm: harmEmptied, MayBeNew: true, Cause: "this member started without data"}}
	}
	id := Identity{Name: cfg.Name, ClusterID: answer.ClusterID, MemberID: listed[0].ID, Routes: answer.Routes, Joined: true}
	return id, answer, checkRoutesMatch(cfg.Routes.String(), answer)
}

// addJoiner adds the caller as a learner that promotes itself when it has caught up.
//
// REQUIRES: the caller runs inside [reconfig.exclusively], and no member has one of q's peer URLs.
func (rc *reconfig) addJoiner(ctx context.Context, q replaceRequest) error {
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
