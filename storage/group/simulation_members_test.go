package group_test

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
)

// memberChange is one change of the cluster's membership.
type memberChange struct {
	kind group.ConfChange
	id   uint64
}

// reconfigure has the sequencer start a random membership change. It picks only changes that preserve the quorum.
func (c *cluster) reconfigure() {
	m := c.randomMember(func(m *member) bool { return m.up && m.isSequencer })
	if m == nil || m.inConfChange {
		return
	}
	r := m.core().Replicas()
	learner := c.randomMember(func(o *member) bool { return o.up && slices.Contains(r.Learners, o.id) })
	lost := c.randomMember(func(o *member) bool { return !o.up && o.gone && o.incarnation > 0 && r.Has(o.id) })
	switch n := c.rng.IntN(4); {
	case n < 2 && lost != nil:
		c.change(m, memberChange{group.RemoveReplica, lost.id})
	case n == 0 && len(c.members) < maxMembers && len(r.Voters) < 5 && len(r.Learners) < 2:
		kind := group.AddLearner
		if c.rng.IntN(3) == 0 {
			kind = group.AddVoter
		}
		c.change(m, memberChange{kind, uint64(len(c.members) + 1)})
	case n == 1 && learner != nil:
		c.change(m, memberChange{group.AddVoter, learner.id})
	case n == 2 && len(r.Voters) > 1:
		id := r.Voters[c.rng.IntN(len(r.Voters))]
		for _, v := range r.Voters {
			if v != id && !c.members[v-1].up {
				return // too few members would remain
			}
		}
		if id == m.id {
			// A member does not remove itself. It hands over the leadership, and the operator
			// retries.
			m.core().TransferLeadership(m.otherVoter())
			return
		}
		c.change(m, memberChange{group.RemoveReplica, id})
	case n == 3 && learner != nil && c.rng.IntN(3) == 0:
		c.change(m, memberChange{group.RemoveReplica, learner.id})
	}
}

// change simulates member.reconfig.serveChange. If the change adds a member, the simulation creates that member
// first. The new member may start as soon as core lists it.
func (c *cluster) change(m *member, change memberChange) {
	c.trace("member %d changes the members: %+v", m.id, change)
	m.inConfChange = true
	t := m.newTask()
	done := func(err error) {
		m.inConfChange = false
		if err == nil {
			c.tally.ConfChanges++
		}
		c.trace("member %d has changed the members: %v", m.id, err)
	}
	if int(change.id) > len(c.members) {
		o := c.newMember(true)
		o.gone = true // The new member must not start until core lists it.
	}
	last := func(err error) {
		if err != nil {
			done(err)
			return
		}
		m.reconcileReplicas(t, m.core().Replicas(), func(err error) {
			if err != nil {
				done(err)
				return
			}
			m.commitExtraEntry(t, done)
		})
	}
	core := func(err error) {
		if err != nil {
			done(err)
			return
		}
		m.proposeUntil(t, forever, func() bool { return m.core().Replicas().Equal(change.after(m.core().Replicas())) }, func() {
			c.trackChange(m, 0)
			m.core().ProposeConfChange(m.core().Replicas(), change.kind, change.id, memberRow(change.id))
		}, last)
	}
	t.wait(always, func() {
		m.reconcileReplicas(t, m.core().Replicas(), func(err error) {
			if err == nil && change.kind == group.RemoveReplica {
				m.reconcileReplicas(t, m.core().Replicas().Without(change.id), core)
				return
			}
			core(err)
		})
	})
}

// after returns the replicas after the change.
func (change memberChange) after(r group.Replicas) group.Replicas {
	without := r.Without(change.id)
	switch change.kind {
	case group.AddVoter:
		without.Voters = append(without.Voters, change.id)
	case group.AddLearner:
		if slices.Contains(r.Voters, change.id) {
			return r
		}
		without.Learners = append(without.Learners, change.id)
	case group.RemoveReplica, group.UpdateMember:
	}
	slices.Sort(without.Voters)
	slices.Sort(without.Learners)
	return without
}

// reconcileReplicas is the simulation's counterpart of the method in storage/internal/membership.
func (m *member) reconcileReplicas(t *task, to group.Replicas, done func(error)) {
	var next func(i int)
	next = func(i int) {
		if i == len(m.groups) {
			done(nil)
			return
		}
		mg := m.groups[i]
		m.proposeUntil(t, forever, func() bool { return mg.Replicas().Equal(to) }, func() {
			from := mg.Replicas()
			if change, ok := nextConfChange(from, to); ok {
				m.c.trackChange(m, i)
				mg.ProposeConfChange(from, change.kind, change.id, nil)
			}
		}, func(err error) {
			if err != nil {
				done(err)
				return
			}
			next(i + 1)
		})
	}
	next(1)
}

// commitExtraEntry mirrors member.reconfig.commitExtraEntry.
func (m *member) commitExtraEntry(t *task, done func(error)) {
	if len(m.core().Replicas().Voters) <= 2 {
		done(nil)
		return
	}
	until := m.ticks + m.c.electionTicks
	var next func(i int)
	next = func(i int) {
		if i == len(m.groups) {
			m.c.tally.ConfNotes++
			done(nil)
			return
		}
		noted := false
		m.proposeUntil(t, until, func() bool { return noted }, func() {
			m.groups[i].SpreadCommitIndex(func() {
				noted = true
				m.confSteps++
			})
		}, func(err error) {
			switch {
			case errors.Is(err, context.DeadlineExceeded):
				done(nil)
			case err != nil:
				done(err)
			default:
				next(i + 1)
			}
		})
	}
	next(0)
}

// nextConfChange mirrors the function of the same name in storage/internal/membership.
func nextConfChange(from, to group.Replicas) (memberChange, bool) {
	for _, id := range to.Voters {
		if !slices.Contains(from.Voters, id) {
			return memberChange{group.AddVoter, id}, true
		}
	}
	for _, id := range to.Learners {
		if !from.Has(id) {
			return memberChange{group.AddLearner, id}, true
		}
	}
	for _, id := range append(slices.Clone(from.Voters), from.Learners...) {
		if !to.Has(id) {
			return memberChange{group.RemoveReplica, id}, true
		}
	}
	return memberChange{}, false
}

// forever is the deadline, in ticks, of a caller that never gives up.
const forever = math.MaxInt

// proposeUntil calls propose repeatedly, and stops when the given condition holds. It times out when m.ticks reaches
// tick. This imitates proposeUntil in storage/internal/membership.
func (m *member) proposeUntil(t *task, tick int, is func() bool, propose func(), done func(error)) {
	switch {
	case is():
		done(nil)
		return
	case m.ticks >= tick:
		done(context.DeadlineExceeded)
		return
	case !m.isSequencer:
		done(group.ErrLeaderChanged)
		return
	}
	propose()
	changed := m.confSteps
	ticks := m.ticks
	t.wait(func() bool { return m.confSteps != changed || m.ticks != ticks }, func() { m.proposeUntil(t, tick, is, propose, done) })
}

// admit allows new members to start once they are in core's configuration r.
func (c *cluster) admit(r group.Replicas) {
	for _, m := range c.members {
		if m.incarnation == 0 && r.Has(m.id) {
			m.gone = false
		}
	}
}

// reconcileWithCore changes each group's configuration to match core's.
func (m *member) reconcileWithCore() {
	if !m.isSequencer || m.inConfChange {
		return
	}
	core := m.core().Replicas()
	for _, mg := range m.groups[1:] {
		if !mg.Replicas().Equal(core) {
			m.inConfChange = true
			t := m.newTask()
			t.wait(always, func() { m.reconcileReplicas(t, core, func(error) { m.inConfChange = false }) })
			return
		}
	}
}
