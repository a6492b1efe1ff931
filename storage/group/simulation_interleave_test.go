package group_test

import (
	"slices"
)

// In production, loops, appliers and callers run concurrently, and messages arrive at any time. To imitate this, the
// simulation interrupts a loop or an applier at these points, and runs other actions:
//
//   - when a loop sends messages;
//   - during an evaluation;
//   - after an applier has committed a batch, and before it reports the batch.
//
// At each point the production code calls into the simulation, and holds no lock that other actions need.

// busy holds two flags for a group: whether its loop is running, and whether its applier is running.
type busy struct{ loop, applier bool }

func runBusy(busy *bool, run func()) {
	*busy = true
	run()
	*busy = false
}

// noGroup is passed in place of a group index for a multi-group request.
const noGroup = -1

// maybeInterleave simulates concurrency. It is called while group g of member m is at work, and sometimes lets other
// parts of the cluster run before it returns. For a multi-group request, g is noGroup.
func (c *cluster) maybeInterleave(m *member, g int) {
	// If m.waitingAppliers[g] is set, this call may come from the applier's own goroutine. Only the main goroutine is
	// allowed to drive the simulation.
	if c.interleaving || !m.up || (g != noGroup && m.waitingAppliers[g] != nil) {
		return
	}
	if c.faults.interleave == 0 || c.rng.IntN(c.faults.interleave) != 0 {
		return
	}
	c.waitIdle() // If the group's loop has woken an applier, let that applier run first.
	c.interleaving = true
	defer func() { c.interleaving = false }()
	enabled := c.enabledActions
	defer func() { c.enabledActions = enabled }()
	for range 1 + c.rng.IntN(4) {
		if g != noGroup && c.rng.IntN(8) == 0 {
			m.groups[g].QueueTick()
		}
		c.enabledActions = nil
		c.collectActions()
		c.enabledActions = slices.DeleteFunc(c.enabledActions, func(a action) bool { return !a.canInterleave() })
		if len(c.enabledActions) == 0 {
			return
		}
		c.tally.Between++
		c.act(c.enabledActions[c.rng.IntN(len(c.enabledActions))])
		c.waitIdle()
	}
}

// beforePieces runs just before m proposes a large entry in pieces. If m has lost the leadership without noticing,
// beforePieces lets the new leader's delayed messages through. The new leader's entries may then overwrite m's first
// pieces while m is proposing the rest.
func (c *cluster) beforePieces(m *member, g int) {
	if m == c.deposed && c.delayToDeposed && slices.ContainsFunc(c.members, func(o *member) bool { return o.up && o.supersedes(m, g) }) {
		c.releaseDelayedMessages()
	}
}

// supersedes reports whether m leads group g in a newer term, while oldLeader still considers itself the leader.
func (m *member) supersedes(oldLeader *member, g int) bool {
	now := m.groups[g].Status()
	old := oldLeader.groups[g].Status()
	return now.Leader == m.id && old.Leader == oldLeader.id && now.Term > old.Term
}

// canInterleave reports whether the action can run nested inside another action. A group's loop or applier must not be
// entered while it is already running.
func (a action) canInterleave() bool {
	switch a.kind { //nolint:exhaustive // The other kinds run neither a loop nor an applier.
	case runsLoop:
		return !a.m.busy[a.i].loop
	case applies, resumesApplier, writesTombstones:
		return !a.m.busy[a.i].applier
	}
	return true
}
