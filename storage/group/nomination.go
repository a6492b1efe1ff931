package group

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// offerContext marks the two messages with which a replica passes its candidacy on. It is part of the protocol between
// members. Raft ignores it, and a member that makes no offers gets no such MsgTimeoutNow.
const offerContext = "offer"

// A nomination uses raft's pre-vote to find a single candidate that can win. A pre-vote needs no sync and no new term.
// Raft by itself lets several candidates split the vote, and lets an outdated one fail. Either costs an election timeout.
//
//  1. A replica that refuses a pre-vote has the newer log, so it offers to campaign instead. The candidate accepts the
//     first offer, and withdraws. Each successor has a newer log, so this ends after a few round trips.
//  2. A replica that grants a pre-vote waits for the result before it campaigns.
//  3. If two replicas ask at once, the one with the older log withdraws, or else the one with the greater ID.
//
// These rules only drop messages and start pre-votes, so they cannot harm raft's safety.
//
// Only the group's loop uses the nomination.
type nomination struct {
	// request is the last pre-vote request that this replica has sent, or nil.
	request *raftpb.Message
	// isWithdrawn is set if this replica ignores the pre-votes that it gets for the request.
	isWithdrawn bool
	// rivals holds the pre-vote requests that raft has got since its last Ready. That Ready may bring a request of its own.
	rivals []*raftpb.Message
	// successors holds the replicas whose offers were accepted in the request's term. Each gets one try, so a replica that
	// cannot win does not keep this one from winning.
	successors []uint64
	// refusedTerm is the last term in which a voter has refused this replica its vote.
	refusedTerm uint64
}

// asking is called when a pre-vote request is sent.
func (n *nomination) asking(request *raftpb.Message) {
	if request.GetTerm() != n.request.GetTerm() {
		n.successors = n.successors[:0]
	}
	n.request = request
	n.isWithdrawn = slices.ContainsFunc(n.rivals, n.isBetterRival)
}

// isBetterRival reports whether the sender of a pre-vote request goes before this replica.
func (n *nomination) isBetterRival(m *raftpb.Message) bool {
	ours := raftlog.Position{Index: n.request.GetIndex(), Term: n.request.GetLogTerm()}
	theirs := raftlog.Position{Index: m.GetIndex(), Term: m.GetLogTerm()}
	return m.GetTerm() == n.request.GetTerm() && (ours.Before(theirs) || (ours == theirs && m.GetFrom() < m.GetTo()))
}

// canCampaign reports whether raft would let this replica campaign, and the timer is not paused.
func (g *Group) canCampaign() bool {
	return slices.Contains(g.conf.GetVoters(), g.cfg.Replica) && g.restoring == 0 && !g.election.isPaused()
}

// campaign starts a pre-vote, unless an election is under way.
func (g *Group) campaign() {
	s := g.rn.BasicStatus()
	awaitsVotes := s.RaftState == raft.StateCandidate && g.nomination.refusedTerm != s.GetTerm()
	if awaitsVotes || !g.canCampaign() {
		return
	}
	if err := g.rn.Campaign(); err != nil {
		g.cfg.Logger.Debug("could not start an election", "error", err)
	}
}

// nominate applies the rules of a [nomination] to a message from another replica. It returns false if raft must not get
// the message.
func (g *Group) nominate(m *raftpb.Message) bool {
	n := &g.nomination
	isOffer := string(m.GetContext()) == offerContext
	switch m.GetType() { //nolint:exhaustive // The other types play no part in elections.
	case raftpb.MsgPreVote:
		n.isWithdrawn = n.isWithdrawn || n.isBetterRival(m)
		n.rivals = append(n.rivals, m)
	case raftpb.MsgPreVoteResp:
		if isOffer {
			g.maybeAcceptOffer(m)
		}
		return m.GetReject() || !n.isWithdrawn
	case raftpb.MsgVoteResp:
		if m.GetReject() {
			n.refusedTerm = max(n.refusedTerm, m.GetTerm())
		}
	case raftpb.MsgTimeoutNow:
		if isOffer && m.GetTerm() == g.rn.BasicStatus().GetTerm() {
			g.campaign()
		}
		return !isOffer
	}
	return true
}

// maybeAcceptOffer passes this replica's candidacy to the sender of an offer.
func (g *Group) maybeAcceptOffer(offer *raftpb.Message) {
	n := &g.nomination
	s := g.rn.BasicStatus()
	if s.RaftState != raft.StatePreCandidate || offer.GetTerm() != s.GetTerm() || n.isWithdrawn || slices.Contains(n.successors, offer.GetFrom()) {
		return
	}
	n.isWithdrawn = true
	n.successors = append(n.successors, offer.GetFrom())
	g.election.awaitResult()
	g.send([]*raftpb.Message{{
		Type: raftpb.MsgTimeoutNow.Enum(), From: &g.cfg.Replica, To: offer.From, Term: offer.Term, Context: []byte(offerContext),
	}})
}

// answeringPreVote is called with raft's answer to another replica's pre-vote request, before the answer is sent.
func (g *Group) answeringPreVote(answer *raftpb.Message) {
	if !answer.GetReject() {
		// Raft grants a pre-vote only if its leader is overdue. The timer does not pause while raft still names that leader.
		g.forgetLeader()
		g.election.awaitResult()
	} else if g.canCampaign() && !g.yieldsElection() {
		answer.Context = []byte(offerContext)
	}
}

func (g *Group) forgetLeader() {
	if err := g.rn.ForgetLeader(); err != nil {
		g.cfg.Logger.Debug("could not make raft forget its leader", "error", err)
	}
}
