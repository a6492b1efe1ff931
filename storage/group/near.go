package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// MaxLeadLag is the number of entries that a replica may lack to be given the lead. During a
// transfer raft drops proposals until the replica has caught up, for up to an election timeout.
const MaxLeadLag = 1000

// standBackTimeouts is the number of election timeouts for which a lagging member leaves an
// election to others. It is limited, because that member may be the only one that can win.
const standBackTimeouts = 5

// isNear reports whether a replica is close enough to this leader's log to take over soon.
func (g *Group) isNear(id uint64) bool {
	pr, ok := g.rn.Status().Progress[id]
	if !ok || pr.State == tracker.StateSnapshot {
		return false
	}
	has := pr.Match
	if has == 0 {
		has = pr.Next - 1 // It has not answered this leader yet, and raft assumes that it is up to date.
	}
	first, _ := g.cfg.Log.FirstIndex()
	last, _ := g.cfg.Log.LastIndex()
	return has+1 >= first && has+MaxLeadLag >= last
}

// standsBack reports whether this replica leaves an election to others. It still votes.
func (g *Group) standsBack() bool {
	return g.cfg.Behind != nil && g.leaderless < standBackTimeouts*g.cfg.ElectionTicks && g.cfg.Behind()
}

// maybeStandInstead starts an election if this replica has just refused its vote in a term, because
// the candidate's log is shorter. The sequencer campaigns without a pre-vote when a group's leader
// is gone (TakeLead). If it cannot win, the group would wait for another election timeout.
func (g *Group) maybeStandInstead(term uint64) {
	s := g.rn.BasicStatus()
	if s.RaftState != raft.StateFollower || s.GetTerm() != term || s.Lead != raft.None || s.GetVote() != raft.None {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Debug("could not campaign", "error", err)
	}
}
