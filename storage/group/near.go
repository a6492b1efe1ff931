package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// MaxLeadLag is how many entries a replica may lack that is given a lead: until it has them
// raft takes no proposals, and gives up after an election timeout.
const MaxLeadLag = 1000

// standBackTimeouts is for how many election timeouts a replica that is behind elsewhere
// leaves an election to others. It is bounded, for it may be the only one that can win.
const standBackTimeouts = 5

// isNear says whether a replica could take the lead soon, as far as this one, which leads,
// knows.
func (g *Group) isNear(id uint64) bool {
	pr, ok := g.rn.Status().Progress[id]
	if !ok || pr.State == tracker.StateSnapshot {
		return false
	}
	has := pr.Match
	if has == 0 {
		has = pr.Next - 1 // it has not answered this leader yet: raft takes it to have all
	}
	first, _ := g.cfg.Log.FirstIndex()
	last, _ := g.cfg.Log.LastIndex()
	return has+1 >= first && has+MaxLeadLag >= last
}

// standsBack says whether this replica leaves an election to others. It still votes.
func (g *Group) standsBack() bool {
	return g.cfg.Behind != nil && g.leaderless < standBackTimeouts*g.cfg.ElectionTicks && g.cfg.Behind()
}

// maybeStandInstead starts an election if this replica has just refused its vote in a term, because the
// candidate's log is shorter. The sequencer stands without a pre-vote when a group's leader is gone
// (TakeLead). If it can't win, the group would wait for another election timeout.
func (g *Group) maybeStandInstead(term uint64) {
	s := g.rn.BasicStatus()
	if s.RaftState != raft.StateFollower || s.GetTerm() != term || s.Lead != raft.None || s.GetVote() != raft.None {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Debug("could not campaign", "error", err)
	}
}
