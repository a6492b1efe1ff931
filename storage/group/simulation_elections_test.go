package group_test

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// elections checks raft's guarantees for a group: a term has at most one leader, a replica votes
// once in a term, and a majority of the voters elects each leader.
type elections struct {
	// leaders holds the leader of each term, and votes holds the votes cast in each term.
	leaders map[uint64]uint64
	votes   map[uint64]map[uint64]uint64
	// confs is the history of the set of voters. It starts with the founders, and grows as changes are applied.
	confs [][]uint64
	// newest is the highest log index at which a configuration has been recorded.
	newest uint64
}

func newElections(founders []uint64) elections {
	return elections{
		leaders: map[uint64]uint64{}, votes: map[uint64]map[uint64]uint64{}, confs: [][]uint64{founders},
	}
}

// recordConf records a replica's configuration after an entry.
func (e *elections) recordConf(index uint64, r group.Replicas) {
	if index <= e.newest {
		return
	}
	e.newest = index
	if !slices.Equal(r.Voters, e.confs[len(e.confs)-1]) {
		e.confs = append(e.confs, slices.Clone(r.Voters))
	}
}

// checkMessage checks a message that a replica sends.
func (c *cluster) checkMessage(g int, m *raftpb.Message) {
	for _, e := range m.GetEntries() {
		if e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0 {
			if err := group.CheckEntry(e.GetData()); err != nil {
				violated("group %d: member %d sends member %d entry %d of term %d, which none can apply: %v",
					g, m.GetFrom(), m.GetTo(), e.GetIndex(), e.GetTerm(), err)
			}
		}
	}
	switch m.GetType() { //nolint:exhaustive // only a leader, or a vote, is of interest.
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		c.recordLeader(g, m.GetTerm(), m.GetFrom())
	case raftpb.MsgVoteResp:
		if !m.GetReject() {
			c.recordVote(g, m.GetTerm(), m.GetFrom(), m.GetTo())
		}
	}
}

// recordVote records a vote, and checks that the voter votes for only one candidate per term, even across restarts.
func (c *cluster) recordVote(g int, term, voter, candidate uint64) {
	e := &c.truth.groups[g].elections
	if e.votes[term] == nil {
		e.votes[term] = map[uint64]uint64{}
	}
	if before := e.votes[term][voter]; before != 0 && before != candidate {
		violated("group %d: in term %d member %d votes for %d, and has voted for %d", g, term, voter, candidate, before)
	}
	e.votes[term][voter] = candidate
}

// recordLeader checks that a leader is the only one of its term, and that a majority has elected it.
func (c *cluster) recordLeader(g int, term, leader uint64) {
	e := &c.truth.groups[g].elections
	if before, ok := e.leaders[term]; ok {
		if before != leader {
			violated("group %d: members %d and %d lead in term %d", g, before, leader, term)
		}
		return
	}
	e.leaders[term] = leader
	c.recordVote(g, term, leader, leader)
	// Accept a majority in either of the last two configurations. Raft changes the membership one step at a time, so
	// the winner of an election is at most one configuration behind.
	for _, voters := range e.confs[max(0, len(e.confs)-2):] {
		n := 0
		for _, v := range voters {
			if e.votes[term][v] == leader {
				n++
			}
		}
		if 2*n > len(voters) {
			return
		}
	}
	violated("group %d: member %d leads in term %d by the votes of %v, and the voters were %v", g, leader, term,
		e.voters(term, leader), e.confs)
}

// voters returns the members that have voted for a candidate.
func (e *elections) voters(term, candidate uint64) (ids []uint64) {
	for v, c := range e.votes[term] {
		if c == candidate {
			ids = append(ids, v)
		}
	}
	slices.Sort(ids)
	return ids
}
