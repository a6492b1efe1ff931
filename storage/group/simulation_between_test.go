package group_test

import (
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
)

// In production, loops, appliers and callers run concurrently, and messages arrive at any time. To imitate this, the
// simulation runs other actions in the middle of a turn, at these points:
//
//   - when a loop sends messages;
//   - during an evaluation;
//   - after an applier has committed a batch, and before it reports the batch.
//
// At each point the production code calls into the simulation, and holds no lock that other actions need.

// busy records whether a group's loop and its applier are in the middle of a turn.
type busy struct{ loop, applier bool }

// within runs a turn of a loop or an applier, and keeps *busy true during the turn.
func within(busy *bool, turn func()) {
	*busy = true
	turn()
	*busy = false
}

// noGroup is passed in place of a group index for a multi-group request.
const noGroup = -1

// between is called in the middle of a turn of group g on member m. Sometimes, chosen at random, it runs other
// actions of the simulation before the turn continues. For a multi-group request, g is noGroup.
func (c *cluster) between(m *member, g int) {
	// Do nothing while the group's applier runs on its own goroutine, because the simulation is waiting for that
	// goroutine.
	if c.inside || !m.up || g != noGroup && m.waits[g] != nil {
		return
	}
	if c.faults.between == 0 || c.rng.IntN(c.faults.between) != 0 {
		return
	}
	c.waitIdle() // The loop may just have unblocked an applier.
	c.inside = true
	defer func() { c.inside = false }()
	can := c.can
	defer func() { c.can = can }()
	for range 1 + c.rng.IntN(4) {
		if g != noGroup && c.rng.IntN(8) == 0 {
			m.groups[g].TickBetween()
		}
		c.can = nil
		c.look()
		c.can = slices.DeleteFunc(c.can, func(a action) bool { return !a.mayBeWithin() })
		if len(c.can) == 0 {
			return
		}
		c.tally.Between++
		c.act(c.can[c.rng.IntN(len(c.can))])
		c.waitIdle()
	}
}

// beforePieces is called when a group's loop is about to split an entry into pieces and propose them. If m is
// the deposed leader, beforePieces may now release the delayed messages from m's successor. The loop handles
// raft messages between pieces, so the successor's entries may replace the pieces that m has just proposed.
func (c *cluster) beforePieces(m *member, g int) group.Formats {
	if m == c.deposed && c.delayNews && slices.ContainsFunc(c.members, func(o *member) bool { return o.up && o.supersedes(m, g) }) {
		c.hearNews()
	}
	return group.NewestFormats
}

// supersedes reports whether m leads group g in a newer term, while oldLeader still considers itself the leader.
func (m *member) supersedes(oldLeader *member, g int) bool {
	now, old := m.groups[g].Status(), oldLeader.groups[g].Status()
	return now.Leader == m.id && old.Leader == oldLeader.id && now.Term > old.Term
}

// mayBeWithin reports whether the action may run while other turns are in progress. A group's loop or applier
// cannot begin a new turn until its current turn has ended.
func (a action) mayBeWithin() bool {
	switch a.kind { //nolint:exhaustive // The other kinds are not turns.
	case turns:
		return !a.m.busy[a.i].loop
	case applies, appliesOn, writesTombstones:
		return !a.m.busy[a.i].applier
	}
	return true
}
