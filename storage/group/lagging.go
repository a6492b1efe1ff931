package group

import "go.etcd.io/raft/v3/tracker"

// MaxLeadLag is the maximum lag, in entries, of a follower that is to take over as leader. The lag must be small
// because raft drops all proposals while that follower catches up.
const MaxLeadLag = 1000

// yieldTimeouts is the number of election timeouts for which a member delays its campaign in core if it lags in any
// group. This lets an up-to-date member win. The delay is limited because the lagging member may be the only one
// whose core log is recent enough to win.
const yieldTimeouts = 5

// isNearlyCaughtUp reports whether the given follower's log is recent enough for a leadership transfer.
func (g *Group) isNearlyCaughtUp(id uint64) bool {
	pr, ok := g.rn.Status().Progress[id]
	if !ok || pr.State == tracker.StateSnapshot {
		return false
	}
	reachedIndex := pr.Match
	if reachedIndex == 0 {
		// The replica has not acknowledged any entry yet, so use raft's guess of its position.
		reachedIndex = pr.Next - 1
	}
	first, _ := g.cfg.Log.FirstIndex()
	last, _ := g.cfg.Log.LastIndex()
	return reachedIndex+1 >= first && reachedIndex+MaxLeadLag >= last
}

// yieldsElection reports whether this replica should hold off campaigning, so that another replica can win. A replica
// that yields still votes.
func (g *Group) yieldsElection() bool {
	return g.cfg.Behind != nil && g.leaderlessTicks < yieldTimeouts*g.cfg.ElectionTicks && g.cfg.Behind()
}
