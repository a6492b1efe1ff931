package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// maxElectionDoublings limits the backoff after failed elections.
const maxElectionDoublings = 3

// resultTicks is the least time that a replica waits for the result after it has voted for another. The first tick can
// come at once.
const resultTicks = 2

// electionTimer gives an election the time that the disks need. The candidate syncs its log, and then the voters sync
// theirs. If that took longer than raft's election timeout, each election would be interrupted by the next one.
//
// Only the group's loop uses the timer.
type electionTimer struct {
	// vote is the pending log write with the newest term or vote, or nil.
	vote *raftpb.Message
	// term is the newest term that was passed to the log.
	term uint64
	// attempts counts the terms since the last one in which a leader has committed an entry.
	attempts int
	// graceTicks is the number of further ticks that are to be withheld from raft.
	graceTicks int
}

// logging is called when m, which changes the term or the vote, is passed to the log.
func (e *electionTimer) logging(m *raftpb.Message, electionTicks int) {
	e.vote = m
	if m.GetTerm() > e.term {
		// This replica's disk might be the only fast one, so also back off whenever an election has failed.
		e.graceTicks = electionTicks<<min(e.attempts, maxElectionDoublings) - electionTicks
		e.term = m.GetTerm()
		e.attempts++
	}
}

// logged is called when m is durable.
func (e *electionTimer) logged(m *raftpb.Message) {
	if e.vote != m {
		return
	}
	e.vote = nil
	if candidate := m.GetVote(); candidate != raft.None && candidate != m.GetFrom() {
		e.awaitResult()
	}
}

// awaitResult is called when this replica has backed another candidate.
func (e *electionTimer) awaitResult() { e.graceTicks = max(e.graceTicks, resultTicks) }

// isPaused reports whether an election is under way that this replica must not interrupt.
func (e *electionTimer) isPaused() bool { return e.vote != nil || e.graceTicks > 0 }

// tick reports whether raft is to get this tick.
func (e *electionTimer) tick(leader uint64, electionTicks int) bool {
	if leader != raft.None {
		return true
	}
	switch {
	case e.vote != nil:
		// A voter with such a disk finishes the write that it has begun, and then writes its vote.
		e.graceTicks = min(e.graceTicks+2, electionTicks<<maxElectionDoublings)
	case e.graceTicks > 0:
		e.graceTicks--
	default:
		return true
	}
	return false
}

// ended is called when a leader is known.
func (e *electionTimer) ended() {
	e.vote = nil
	e.graceTicks = 0
}

// applied is called when an entry of the given term is applied.
func (e *electionTimer) applied(term uint64) {
	if term >= e.term {
		e.attempts = 0
	}
}
