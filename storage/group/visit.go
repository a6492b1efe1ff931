package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Waking the loop costs more than what it does for a heartbeat, an append or an acknowledgment. So while the group is
// steady, the goroutine that brings such an input takes the loop's turn, and handles it by itself. The visitor is the
// reader of a connection, the log writer, the applier or the member's ticker. None of these recovers from a panic.
//
// Visitors also serve other groups, so they must not wait. They evaluate no request, read no entry from the disk, and
// leave each change of a leader to the loop.

// deliver passes a message to raft.
func (g *Group) deliver(m *raftpb.Message) {
	g.inbox.putStep(m)
	g.visit()
}

// visit handles what is in the inbox, or wakes the loop for it.
func (g *Group) visit() {
	select {
	case g.turn <- struct{}{}:
	default:
		g.inbox.signal()
		return
	}
	needsLoop := true
	defer func() {
		<-g.turn
		if needsLoop {
			g.inbox.signal()
		}
	}()
	if !g.isSteady || !g.inbox.takeRoutine(&g.visitBox) {
		return
	}
	g.isSteady = false
	g.tickIfDue()
	g.handle(&g.visitBox)
	if !g.checkSteady() {
		return
	}
	g.handleReady()
	g.prepareRest()
	needsLoop = false
}

// prepareRest is called at the end of a turn, when raft has no more work.
func (g *Group) prepareRest() {
	// A leader cannot evaluate requests while it is appending to its log. Tell the inbox not to wake the loop for new
	// requests during that time.
	g.inbox.setAwaitsAppend(g.role == raft.StateLeader && g.appending > 0)
	g.isSteady = g.checkSteady()
}

// checkSteady reports whether a visitor can do raft's work.
func (g *Group) checkSteady() bool {
	// A sole voter writes its log and applies entries during its turn.
	if len(g.queue) > 0 || g.seq.hold != nil || g.restoring > 0 || len(g.incoming) > 0 || g.isAlone() {
		return false
	}
	s := g.rn.BasicStatus()
	published := g.Status()
	if s.Lead == raft.None || s.Lead != published.Leader || s.GetTerm() != published.Term {
		return false
	}
	oldest := s.Applied
	if s.RaftState == raft.StateLeader {
		if g.leaderTerm != s.GetTerm() {
			return false
		}
		g.rn.WithProgress(func(_ uint64, _ raft.ProgressType, p tracker.Progress) { oldest = min(oldest, p.Match) })
	}
	return g.cfg.Log.hasCachedAfter(oldest)
}

// hasCachedAfter reports whether all entries after index are in memory.
func (l *Log) hasCachedAfter(index uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return index+uint64(len(l.tail)) >= l.last
}
