package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// MaxLeadLag is the maximum number of entries by which the target of a leadership transfer may lag. The lag is limited
// because during a transfer raft drops proposals until the target has caught up, for up to an election timeout.
const MaxLeadLag = 1000

// yieldTimeouts is the number of election timeouts for which a lagging member refrains from campaigning. The time is
// limited, because that member may be the only one that can win.
const yieldTimeouts = 5

// isNear reports whether a replica's log is so close to this leader's log that the replica could take over soon.
func (g *Group) isNear(id uint64) bool {
	pr, ok := g.rn.Status().Progress[id]
	if !ok || pr.State == tracker.StateSnapshot {
		return false
	}
	has := pr.Match
	if has == 0 {
		has = pr.Next - 1 // The replica has not answered yet, so raft assumes that it is up to date.
	}
	first, _ := g.cfg.Log.FirstIndex()
	last, _ := g.cfg.Log.LastIndex()
	return has+1 >= first && has+MaxLeadLag >= last
}

// yieldsElection reports whether this replica refrains from campaigning, so that another one wins. It still votes.
func (g *Group) yieldsElection() bool {
	return g.cfg.Behind != nil && g.leaderless < yieldTimeouts*g.cfg.ElectionTicks && g.cfg.Behind()
}

// maybeCampaignInstead starts an election if this replica has just rejected a candidate of the given term because the
// candidate's log is behind. Such a candidate may be the sequencer, which campaigns without a pre-vote when a group's
// leader is gone (TakeLead). If the sequencer cannot win and no other replica campaigns, the group waits for another
// election timeout.
func (g *Group) maybeCampaignInstead(term uint64) {
	s := g.rn.BasicStatus()
	if s.RaftState != raft.StateFollower || s.GetTerm() != term || s.Lead != raft.None || s.GetVote() != raft.None {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Debug("could not start an election", "error", err)
	}
}
