package membership

import (
	"context"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// checkChange validates a membership change as etcd does. If the change updates or promotes a member,
// checkChange also copies the member's unchanged fields into change.Info.
func (rc *Reconfig) checkChange(ctx context.Context, change *Change) error {
	members := rc.roster.List()
	existing, found := identity.Find(members, change.Info.ID)
	removed := rc.roster.IsRemoved(change.Info.ID)
	isAdd := change.Kind == group.AddLearner || (change.Kind == group.AddVoter && !change.Promote)
	if !isAdd && !found {
		return peerapi.ErrMemberNotFound
	}
	for _, other := range members {
		for _, u := range change.Info.PeerURLs {
			if other.ID != change.Info.ID && slices.Contains(other.PeerURLs, u) {
				return peerapi.ErrPeerURLExists
			}
		}
	}
	if isAdd {
		if found || removed {
			return peerapi.ErrMemberExists
		}
		return rc.checkAdd(members, change.Kind == group.AddLearner)
	}
	switch {
	case change.Kind == group.RemoveReplica:
		return rc.checkRemove(members, existing)
	case change.Promote:
		change.Info = existing
		change.Info.Replaces = 0
		if !existing.IsLearner {
			return peerapi.ErrNotLearner
		}
		return rc.checkPromote(ctx, existing)
	case change.Publish:
		existing.Name = change.Info.Name
		existing.ClientURLs = change.Info.ClientURLs
		existing.Home = change.Info.Home
		existing.Quota = change.Info.Quota
	default:
		existing.PeerURLs = change.Info.PeerURLs
	}
	change.Info = existing
	return nil
}

// healthInterval is how long a member must have been connected to count as healthy, as in etcd.
const healthInterval = 5 * time.Second

func (rc *Reconfig) checkAdd(members []identity.Info, learner bool) error {
	if learner && len(members)-len(identity.Voters(members)) >= rc.cfg.MaxLearners {
		return peerapi.ErrTooManyLearners
	}
	if rc.cfg.LaxReconfig {
		return nil
	}
	v := identity.Voters(members)
	if !learner {
		// As in etcd, a cluster with one started voter may always add a second voter.
		n := countStarted(v)
		newSize := len(v) + 1
		if (n != 1 || newSize != 2) && n < newSize/2+1 {
			return peerapi.ErrNotEnoughStarted
		}
	}
	// As in etcd, the healthy voters must form a quorum of the enlarged cluster. For this check, a new learner counts
	// as a voter. A one-voter cluster is exempt, because it could otherwise never grow.
	if len(v) > 1 && rc.network.CountHealthy(v, healthInterval) < (len(v)+1)/2+1 {
		return peerapi.ErrUnhealthy
	}
	return nil
}

func (rc *Reconfig) checkRemove(members []identity.Info, target identity.Info) error {
	v := identity.Voters(members)
	if !target.IsLearner && len(v) == 1 {
		return peerapi.ErrNotEnoughStarted // Raft needs at least one voter.
	}
	if target.IsLearner || rc.cfg.LaxReconfig {
		return nil
	}
	rest := slices.DeleteFunc(slices.Clone(v), func(i identity.Info) bool { return i.ID == target.ID })
	if countStarted(rest) < len(rest)/2+1 {
		return peerapi.ErrNotEnoughStarted
	}
	if target.ID != rc.env.ID.MemberID && rc.network.IsUnreachable(target.ID) {
		return nil // Removing an unreachable member cannot break the quorum.
	}
	if rc.network.CountHealthy(v, healthInterval)-1 < 1+(len(v)-1)/2 {
		return peerapi.ErrUnhealthy
	}
	return nil
}
