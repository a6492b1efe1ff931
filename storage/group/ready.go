package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/invariants"
)

// handleReady processes raft's Ready values until raft has no more work.
func (g *Group) handleReady() {
	for {
		for g.rn.HasReady() {
			g.handleOneReady(g.rn.Ready())
		}
		// Issue a ReadIndex request for the waiting reads. This may give raft more work, so check HasReady again.
		g.reads.serve(g)
		if !g.rn.HasReady() {
			break
		}
	}
	g.nomination.rivals = nil
	g.publish()
}

func (g *Group) handleOneReady(rd raft.Ready) {
	if rd.SoftState != nil {
		g.role = rd.RaftState
		g.reads.leaderChanged(g)
		if g.role != raft.StateLeader && g.leaderTerm != 0 {
			g.setLeaderTerm(0)
		}
		if g.seq.epoch != 0 && rd.Lead != raft.None {
			if !g.seq.fenced {
				g.proposeFence()
			}
			g.proposeAgain()
		}
	}
	var out, voteRequests []*raftpb.Message
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			m.Responses, voteRequests = append(m.Responses, voteRequests...), nil
			for _, r := range m.GetResponses() {
				if r.GetType() == raftpb.MsgPreVoteResp && r.GetTo() != g.cfg.Replica {
					g.answeringPreVote(r)
				}
			}
			if n := len(m.GetEntries()); n > 0 {
				g.lastAppended = m.GetEntries()[n-1].GetIndex()
			}
			switch {
			case m.Snapshot != nil:
				g.restore(m)
			case g.restoring > 0:
				// Defer this log append until the pending snapshots have been restored.
				g.deferredAppends = append(g.deferredAppends, m)
			default:
				g.log(m)
			}
		case raft.LocalApplyThread:
			g.apply(m)
		default:
			switch {
			case m.GetType() == raftpb.MsgSnap:
				g.cfg.Transport.SendSnapshot(g.cfg.ID, m)
			case m.GetType() == raftpb.MsgApp:
				g.probes.trim(m)
				out = append(out, m)
			case m.GetType() == raftpb.MsgPreVote && g.yieldsElection():
				// Drop the pre-vote request, so that a more up-to-date replica can win.
			case m.GetType() == raftpb.MsgPreVote:
				g.nomination.asking(m)
				out = append(out, m)
			case m.GetType() == raftpb.MsgVote:
				// Delay vote requests until the new term is on disk. Otherwise this replica could win the election,
				// forget the term in a crash, and be elected for the same term twice (TestTermIsDurableBeforeLeading).
				voteRequests = append(voteRequests, m)
			default:
				out = append(out, m)
			}
		}
	}
	if len(voteRequests) > 0 {
		panic("group: raft asks for votes, but does not ask to store the new term")
	}
	if len(out) > 0 {
		g.send(out)
	}
	for _, rs := range rd.ReadStates {
		g.reads.confirmed(g, rs.RequestCtx)
	}
}

// apply applies committed entries, or passes them to the applier.
func (g *Group) apply(m *raftpb.Message) {
	if entries := m.GetEntries(); invariants.Enabled && len(entries) > 0 {
		stable, _ := g.cfg.Log.LastIndex()
		invariants.Assertf(entries[len(entries)-1].GetIndex() <= stable, "group: applying entries above the last stable one, %d", stable)
	}
	if g.mayApplyInline() {
		// Update the commit index in Group.Status first, because applying may take long.
		g.publish()
		if g.applier.applyNow(m) {
			return
		}
	}
	g.applier.submit(task{m: m})
}

// log passes m to the log writer. If only the commit index has changed, the write is deferred to save a sync.
func (g *Group) log(m *raftpb.Message) {
	if g.cfg.Log.changesVote(m) {
		g.election.logging(m, g.cfg.ElectionTicks)
	} else if len(m.GetEntries()) == 0 {
		// m changes only the commit index, so keep the index in memory until the next append. Losing it in a crash is
		// safe (docs/protocol.md, section 8).
		if m.Term != nil {
			g.deferredHardState = hardStateOf(m)
		}
		if len(m.GetResponses()) == 0 {
			return
		}
		if g.writing == 0 {
			// No log write is in progress, so all earlier appends are durable. Deliver m's responses at once.
			g.stored(m)
			return
		}
	}
	if len(m.GetEntries()) > 0 {
		g.appending++
	}
	// If this replica is the only voter, write the log directly on this goroutine. Blocking costs nothing, because the
	// group has no other work to do until the write is done.
	if g.writing == 0 && g.isAlone() {
		g.addCommit(m)
		// Increment g.writing first, because writeNow calls g.written, which decrements it. A failed log writer does
		// not call g.written. In that case g.writing must stay above 0, so that m is never reported as durable.
		g.writing++
		if g.cfg.Writer.writeNow(appendRequest{log: g.cfg.Log, msg: m, numRequests: g.numRequestsOf(len(m.GetEntries())), done: g.written}) {
			return
		}
		g.writing--
	}
	g.write(m)
}

// addCommit piggybacks the unsaved commit index (g.deferredHardState) on the log write m, if m appends entries. If m
// already carries a hard state, addCommit discards g.deferredHardState as outdated.
func (g *Group) addCommit(m *raftpb.Message) {
	switch {
	case m.Term != nil:
		g.deferredHardState = nil
	case g.deferredHardState != nil && len(m.GetEntries()) > 0:
		m.Term = g.deferredHardState.Term
		m.Vote = g.deferredHardState.Vote
		m.Commit = g.deferredHardState.Commit
		g.deferredHardState = nil
	}
}

// write starts writing m to the raft log in the background. Once m is on disk, the group's loop is notified through its
// inbox.
func (g *Group) write(m *raftpb.Message) {
	g.addCommit(m)
	g.writing++
	g.cfg.Writer.submit(appendRequest{log: g.cfg.Log, msg: m, numRequests: g.numRequestsOf(len(m.GetEntries())), done: g.deliver})
}

// maxInlineRequests limits the number of requests in a batch that the loop applies inline. For such a small batch, a
// handoff to the applier would take longer.
const maxInlineRequests = 2

// mayApplyInline reports whether the loop may apply entries itself, which requires a sole voter and light load.
func (g *Group) mayApplyInline() bool {
	return g.isAlone() && g.lastBatchLen <= maxInlineRequests && g.inbox.queued.Load() == 0
}
