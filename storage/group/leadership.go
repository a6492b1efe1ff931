package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// RequestLeadership asks the leader to transfer leadership to this replica. If no leader is known, the replica campaigns.
// If leaderGone is set, it forces an election, even if the voters still follow a leader. It never interrupts an election.
func (g *Group) RequestLeadership(leaderGone bool) {
	g.post(func() {
		s := g.rn.BasicStatus()
		switch {
		case s.Lead == g.cfg.Replica || g.election.isPaused():
		case leaderGone:
			// Campaign as if leadership had been transferred, to bypass the pre-vote and the leader lease.
			g.step(&raftpb.Message{
				Type: raftpb.MsgTimeoutNow.Enum(), From: &g.cfg.Replica, To: &g.cfg.Replica, Term: s.Term,
			})
		case s.Lead == raft.None:
			g.campaign()
		default:
			g.rn.TransferLeader(g.cfg.Replica)
		}
	})
}

// Campaign starts an election at once if no leader is known. It begins with a pre-vote, and so disturbs no leader.
func (g *Group) Campaign() {
	g.post(func() {
		if g.rn.BasicStatus().Lead == raft.None {
			g.campaign()
		}
	})
}

// SendHeartbeats sends a round of heartbeats before the next tick, if this replica leads.
func (g *Group) SendHeartbeats() {
	if g.Status().Leader == g.cfg.Replica {
		g.ConfirmLeadership(func(error) {})
	}
}

// TransferLeadership hands leadership to the given member, if this replica leads and the member is nearly up to date.
func (g *Group) TransferLeadership(to uint64) {
	g.post(func() {
		if g.role == raft.StateLeader && g.isNearlyCaughtUp(to) {
			g.rn.TransferLeader(to)
		}
	})
}

// ReportMemberDown tells the group that a member is down, so that an election need not wait for the election timeout.
// If campaign is set and the group is left without a leader, this replica campaigns at once.
func (g *Group) ReportMemberDown(member uint64, campaign bool) {
	g.post(func() {
		// If this replica is the leader, make raft send only one message at a time to the member.
		g.rn.ReportUnreachable(member)
		if g.rn.BasicStatus().LeadTransferee == member {
			// We were transferring leadership to the member that is down. Raft drops proposals during a transfer, so
			// cancel the transfer by naming ourselves as the target.
			g.rn.TransferLeader(g.cfg.Replica)
		}
		if s := g.rn.BasicStatus(); s.Lead != member && s.Lead != raft.None {
			return
		}
		g.forgetLeader()
		if campaign {
			g.campaign()
		}
	})
}

// Progress is a leader's view of another replica.
type Progress struct {
	// Match is the index of the last entry that the other replica is known to have.
	Match uint64
	// Last is the index of the last entry in the local log.
	Last uint64
}

// Progress calls fn on the group's loop, with a map of every replica's progress. The map is empty unless this replica
// is the leader.
func (g *Group) Progress(fn func(map[uint64]Progress)) error {
	return g.inbox.call(func() {
		out := map[uint64]Progress{}
		if s := g.rn.Status(); s.RaftState == raft.StateLeader {
			last, _ := g.cfg.Log.LastIndex()
			for id, p := range s.Progress {
				out[id] = Progress{Match: p.Match, Last: max(last, p.Match)}
			}
		}
		fn(out)
	})
}
