package membership

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// A learner can be promoted if it satisfies at least one of these two thresholds.
const (
	// minCaughtUpPercent is how much of the log a learner must have received, as in etcd.
	minCaughtUpPercent = 90
	// maxInflightEntries is how many entries a learner may lack, because those entries may still be in transit.
	maxInflightEntries = 16
)

func (rc *Reconfig) checkPromote(ctx context.Context, learner identity.Info) error {
	ctx, cancel := rc.env.WithRequestTimeout(ctx)
	defer cancel()
	err := rc.checkInSync(ctx, learner.ID)
	// Retry while a group has no leader.
	for errors.Is(err, group.ErrNoLeader) {
		if err = rc.seq.AwaitChange(ctx); err == nil {
			err = rc.checkInSync(ctx, learner.ID)
		}
	}
	if err != nil || rc.cfg.LaxReconfig {
		return err
	}
	v := identity.Voters(rc.roster.List())
	if n := countStarted(v) + 1; n < (len(v)+1)/2+1 {
		return peerapi.ErrNotEnoughStarted
	}
	return nil
}

// checkInSync returns ErrLearnerNotReady unless the given learner is in sync in every group. It returns
// group.ErrNoLeader if a group has no leader to ask.
func (rc *Reconfig) checkInSync(ctx context.Context, learner uint64) error {
	for i := range rc.replicas.All {
		if err := rc.askCaughtUp(ctx, caughtUpRequest{GroupIndex: i, Learner: learner}); err != nil {
			return err
		}
	}
	return nil
}

// WaitInSync waits until this member, if it is a learner, has caught up in every group. A learner must catch up before
// it reports ready, because cluster tools then try to promote it at once.
func (rc *Reconfig) WaitInSync(ctx context.Context) {
	for {
		self, found := identity.Find(rc.roster.List(), rc.env.ID.MemberID)
		if (found && (!self.IsLearner || rc.checkInSync(ctx, self.ID) == nil)) || rc.seq.AwaitChange(ctx) != nil {
			return
		}
	}
}

// caughtUpRequest asks a group's leader whether a learner is in sync in that group.
type caughtUpRequest struct {
	// GroupIndex identifies the raft group by its zero-based position among all groups, sorted by ID.
	GroupIndex int    `json:"part"`
	Learner    uint64 `json:"learner"`
}

// askCaughtUp runs checkCaughtUp on the group's leader, which alone tracks the learner's progress.
func (rc *Reconfig) askCaughtUp(ctx context.Context, q caughtUpRequest) error {
	leader := rc.replicas.All[q.GroupIndex].Status().Leader
	if leader == rc.env.ID.MemberID {
		return rc.checkCaughtUp(ctx, q)
	}
	if leader == 0 || rc.network.Peers() == nil {
		return group.ErrNoLeader
	}
	_, err := rc.network.CallMember(ctx, leader, peerapi.MethodCaughtUp, peerapi.Encode(q))
	if err != nil && ctx.Err() == nil && !errors.Is(err, peerapi.ErrLearnerNotReady) {
		return group.ErrNoLeader // The leader is gone.
	}
	return err
}

// ServeCaughtUp answers a caughtUpRequest. It returns no error if the learner is in sync.
func (rc *Reconfig) ServeCaughtUp(ctx context.Context, payload []byte) ([]byte, error) {
	var q caughtUpRequest
	if err := json.Unmarshal(payload, &q); err != nil || q.GroupIndex < 0 || q.GroupIndex >= len(rc.replicas.All) {
		return nil, errors.New("member: received a malformed request to check whether a learner has caught up")
	}
	return nil, rc.checkCaughtUp(ctx, q)
}

// checkCaughtUp returns ErrLearnerNotReady if the learner is unreachable, or too far behind in the group.
func (rc *Reconfig) checkCaughtUp(ctx context.Context, q caughtUpRequest) error {
	all, err := rc.replicas.All[q.GroupIndex].AskProgress(ctx)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return group.ErrNoLeader // We are no longer the leader. This error makes the caller retry.
	}
	pr, ok := all[q.Learner]
	if !ok || pr.Match == 0 || rc.network.IsUnreachable(q.Learner) ||
		(pr.Match*100 < pr.Last*minCaughtUpPercent && pr.Last-pr.Match > maxInflightEntries) {
		return peerapi.ErrLearnerNotReady
	}
	return nil
}
