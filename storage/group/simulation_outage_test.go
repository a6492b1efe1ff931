package group_test

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// changeStep indicates how far a group's membership change has progressed at the sequencer.
type changeStep int

const (
	changeProposed changeStep = iota
	changeLogged
	changeCommitted
	changeApplied
	changeAnswered
	changeSteps
)

// watchedChange is the membership change that was most recently proposed to a group.
type watchedChange struct {
	m *member
	g int
	// prevIndex is the log's last index when the change was proposed.
	prevIndex uint64
	// index is the log index of the change's entry, or 0 until that entry is found.
	index uint64
}

// trackChange starts tracking a membership change that m is proposing in group g. It is also called for retries.
func (c *cluster) trackChange(m *member, g int) {
	if w := &c.watchedConfChange; w.m == m && w.g == g && w.index == 0 {
		return
	}
	last, err := m.logOf[g].LastIndex()
	must(err)
	c.watchedConfChange = watchedChange{m: m, g: g, prevIndex: last}
}

// hasReached reports whether the membership change has reached the given step.
func (w *watchedChange) hasReached(step changeStep) bool {
	mg := w.m.groups[w.g]
	log := w.m.logOf[w.g]
	if step == changeProposed {
		return !mg.HasInput()
	}
	if last, err := log.LastIndex(); w.index == 0 && last > w.prevIndex {
		must(err)
		entries, err := log.Entries(w.prevIndex+1, last+1, 1<<20)
		must(err)
		for _, e := range entries {
			if e.GetType() != raftpb.EntryNormal {
				w.index = e.GetIndex()
			}
		}
	}
	switch {
	case w.index == 0:
		return false
	case step == changeCommitted:
		return mg.Status().Commit >= w.index
	case step == changeApplied:
		return w.m.stores[w.g].Applied().Index >= w.index
	case step == changeAnswered:
		return !w.m.inConfChange
	}
	return true
}

// outage simulates a power failure during a series of membership changes. During the changes,
// some members are down and no member flushes its state.
func (c *cluster) outage() {
	c.tally.Outages++
	f := &c.faults
	f.tick = 150
	f.request = 10 + c.rng.IntN(80)
	f.fault = 0
	f.lose = 0
	f.duplicate = 0
	f.reorder = 0
	f.colocateLeaders = true
	var before, away []*member
	if m := c.sequencer(); m != nil {
		for _, v := range m.core().Replicas().Voters {
			before = append(before, c.members[v-1])
		}
	}
	c.changeMembers(1 + c.rng.IntN(3))
	if m := c.sequencer(); m != nil {
		voters := m.core().Replicas().Voters
		for range c.rng.IntN(1 + (len(voters)-1)/2) {
			o := c.randomMember(func(o *member) bool { return o.up && o != m && slices.Contains(voters, o.id) })
			if o != nil {
				c.powerOff(o)
				o.restartsLate = true
				away = append(away, o)
			}
		}
	}
	c.changeMembers(c.rng.IntN(3))
	c.crashDuringReconfig()
	// First restart only some members: either those that were already down before the outage, or a majority of the
	// original voters. They may have missed the membership changes.
	first := away
	if len(away) == 0 || c.rng.IntN(2) == 0 {
		// Pick a majority of the original voters.
		c.rng.Shuffle(len(before), func(i, j int) { before[i], before[j] = before[j], before[i] })
		first = before[:min(len(before), len(before)/2+1)]
	}
	for _, m := range c.members {
		m.restartsLate = false
		if !m.up && !m.gone && slices.Contains(first, m) {
			m.open()
			c.tally.FirstBack++
		}
	}
	for range 100 + c.rng.IntN(300) {
		c.step()
	}
}

func (c *cluster) sequencer() *member {
	return c.randomMember(func(m *member) bool { return m.up && m.isSequencer })
}

// changeMembers changes the membership the given number of times, or fewer if that takes too long.
func (c *cluster) changeMembers(times int) {
	goal := c.tally.ConfChanges + times
	for until := c.now + 300*times; c.tally.ConfChanges < goal && c.now < until; {
		c.stepWithReconfig()
	}
}

// stepWithReconfig tries to start a membership change, and then runs one step of the simulation.
func (c *cluster) stepWithReconfig() {
	if m := c.randomMember(func(m *member) bool { return !m.up && !m.gone && !m.restartsLate }); m != nil {
		m.open() // Start a newly added member.
	}
	c.reconfigure()
	c.step()
}

// crashDuringReconfig cuts the power at a random stage of a membership change. Either all members crash, or only the
// sequencer.
func (c *cluster) crashDuringReconfig() {
	step := changeStep(c.rng.IntN(int(changeSteps)))
	g := c.rng.IntN(len(c.groups))
	c.watchedConfChange = watchedChange{}
	w := &c.watchedConfChange
	for until := c.now + 400; c.now < until; c.stepWithReconfig() {
		if w.m != nil && w.m.up && (w.g == g || step == changeAnswered) && w.hasReached(step) {
			*[...]*int{
				&c.tally.FailedProposed, &c.tally.FailedLogged, &c.tally.FailedCommitted, &c.tally.FailedApplied, &c.tally.FailedAnswered,
			}[step]++
			c.trace("a change of group %d has come to step %d at member %d", w.g, step, w.m.id)
			break
		}
	}
	c.powerOffAround(w.m)
}

// powerOffAround cuts the power of one member, and usually of all others too.
func (c *cluster) powerOffAround(one *member) {
	alone := c.rng.IntN(4) == 0
	for _, m := range c.members {
		if m.up && (!alone || m == one) {
			c.powerOff(m)
		}
	}
}

// killMemberPermanently takes a member down permanently, if the remaining voters still form a quorum. REQUIRES: c.quiet
// returns true.
func (c *cluster) killMemberPermanently() {
	m := c.randomMember(isUp)
	voters := m.core().Replicas().Voters
	there := 0
	for _, v := range voters {
		if o := c.members[v-1]; o.up && o != m {
			there++
		}
	}
	if 2*there <= len(voters) {
		return
	}
	c.tally.LostForGood++
	c.trace("member %d never comes back", m.id)
	c.powerOff(m)
	m.gone = true
}
