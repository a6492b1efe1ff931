package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// MaxLeadLag is how many entries a replica may lag and still be the target of a leadership transfer. During a
// transfer, raft drops all proposals until the target has caught up or an election timeout has passed.
const MaxLeadLag = 1000

// yieldTimeouts is how many election timeouts a lagging member waits before it campaigns (see Config.Behind). The wait
// lets a more up-to-date member win. The wait is limited, because the lagging member may be the only one that can win.
const yieldTimeouts = 5

// isNearlyCaughtUp reports whether a replica has nearly caught up with this leader's log, and so could take over soon.
func (g *Group) isNearlyCaughtUp(id uint64) bool {
	pr, ok := g.rn.Status().Progress[id]
	if !ok || pr.State == tracker.StateSnapshot {
		return false
	}
	has := pr.Match
	if has == 0 {
		// The replica has not acknowledged any entry yet, so use raft's guess of its position.
		has = pr.Next - 1
	}
	first, _ := g.cfg.Log.FirstIndex()
	last, _ := g.cfg.Log.LastIndex()
	return has+1 >= first && has+MaxLeadLag >= last
}

// yieldsElection reports whether this replica should hold off campaigning, so that another replica can win. A replica
// that yields still votes.
func (g *Group) yieldsElection() bool {
	return g.cfg.Behind != nil && g.leaderless < yieldTimeouts*g.cfg.ElectionTicks && g.cfg.Behind()
}

// maybeCampaignInstead starts an election if this replica has just refused its vote in the given term, because the
// candidate's log was out of date.
//
// The pre-vote normally stops such a candidate, but the sequencer's replica skips the pre-vote when the leader is gone
// (see RequestLeadership). Campaigning at once keeps the group from being leaderless for another election timeout.
func (g *Group) maybeCampaignInstead(term uint64) {
	s := g.rn.BasicStatus()
	if s.RaftState != raft.StateFollower || s.GetTerm() != term || s.Lead != raft.None || s.GetVote() != raft.None {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Debug("could not start an election", "error", err)
	}
}
