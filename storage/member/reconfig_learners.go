package member

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
)

// caughtUp is how much of a log a learner must have to be promoted, of a hundred: as in
// etcd. Of a short log, that is less than what may be on its way (underWay).
const (
	caughtUp = 90
	underWay = 16
)

func (rc *reconfig) checkPromote(ctx context.Context, learner Info) error {
	ctx, cancel := rc.bounded(ctx)
	defer cancel()
	err := rc.inSync(ctx, learner.ID)
	// Who leads a group may just change.
	for errors.Is(err, group.ErrNoLeader) {
		if err = rc.seq.awaitChange(ctx); err == nil {
			err = rc.inSync(ctx, learner.ID)
		}
	}
	if err != nil || rc.cfg.LaxReconfig {
		return err
	}
	v := voters(rc.membership.list())
	if n := started(v) + 1; n < (len(v)+1)/2+1 {
		return ErrNotEnoughStarted
	}
	return nil
}

// inSync returns ErrLearnerNotReady unless a learner is in sync in every group, and
// group.ErrNoLeader if nobody leads one who could know.
func (rc *reconfig) inSync(ctx context.Context, learner uint64) error {
	for i := range rc.backend.replicas {
		if err := rc.askCaughtUp(ctx, caughtUpQuestion{Place: i, Learner: learner}); err != nil {
			return err
		}
	}
	return nil
}

// waitInSync returns once this member could be promoted, if it is a learner: whoever has
// added it does that when it says that it serves.
func (rc *reconfig) waitInSync(ctx context.Context) {
	for {
		self, found := find(rc.membership.list(), rc.id.MemberID)
		if found && (!self.IsLearner || rc.inSync(ctx, self.ID) == nil) || rc.seq.awaitChange(ctx) != nil {
			return
		}
	}
}

// caughtUpQuestion asks who leads a group whether a learner is in sync there.
type caughtUpQuestion struct {
	// Part is the group's place in the order of their ids.
	Place   int    `json:"part"`
	Learner uint64 `json:"learner"`
}

// askCaughtUp is inSync of one group. Only its leader knows.
func (rc *reconfig) askCaughtUp(ctx context.Context, q caughtUpQuestion) error {
	leader := rc.backend.replicas[q.Place].Status().Leader
	if leader == rc.id.MemberID {
		return rc.isCaughtUp(ctx, q)
	}
	if leader == 0 || rc.network.peers == nil {
		return group.ErrNoLeader
	}
	payload, err := json.Marshal(q)
	if err != nil {
		return err
	}
	_, err = rc.network.callMember(ctx, leader, methodCaughtUp, payload)
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrLearnerNotReady) {
		return group.ErrNoLeader // it is gone
	}
	return err
}

// serveCaughtUp answers a caughtUpQuestion, with nothing if the learner is in sync.
func (rc *reconfig) serveCaughtUp(ctx context.Context, payload []byte) ([]byte, error) {
	var q caughtUpQuestion
	if err := json.Unmarshal(payload, &q); err != nil || q.Place < 0 || q.Place >= len(rc.backend.replicas) {
		return nil, errors.New("member: bad question about a learner")
	}
	return nil, rc.isCaughtUp(ctx, q)
}

// isCaughtUp is askCaughtUp at the leader.
func (rc *reconfig) isCaughtUp(ctx context.Context, q caughtUpQuestion) error {
	all, err := rc.backend.replicas[q.Place].progress(ctx)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return group.ErrNoLeader // another leads by now
	}
	pr, ok := all[q.Learner]
	// NB: raft's Active is false for a moment after every election timeout.
	if !ok || pr.Match == 0 || !rc.network.isConnected(q.Learner) ||
		pr.Match*100 < pr.Last*caughtUp && pr.Last-pr.Match > underWay {
		return ErrLearnerNotReady
	}
	return nil
}
