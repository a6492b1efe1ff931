package group_test

import (
	"slices"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

// planFaults chooses the faults of the next schedule, and their rates.
func (c *cluster) planFaults() {
	r := c.rng
	c.faults = faults{
		tick: []int{60, 150, 400}[r.IntN(3)], request: 6 + r.IntN(25), colocateLeaders: r.IntN(3) > 0,
	}
	f := &c.faults
	f.interleave = []int{0, 4, 30}[r.IntN(3)]
	if r.IntN(8) == 0 {
		return // a schedule without faults
	}
	if r.IntN(2) == 0 {
		f.lose = 10 + r.IntN(60)
		f.duplicate = 10 + r.IntN(60)
		f.reorder = 5 + r.IntN(30)
	}
	f.fault = 15 + r.IntN(150)
	// Pick a subset of the fault kinds, so that each schedule has a different mix of faults.
	all := []func(*cluster){
		(*cluster).crash, (*cluster).crashAll, (*cluster).restart, (*cluster).restart, (*cluster).stopOne,
		(*cluster).cutLink, (*cluster).partition, (*cluster).healNetwork, (*cluster).breakConnection,
		(*cluster).pauseMember, (*cluster).pauseComponent, (*cluster).pauseComponent, (*cluster).pauseComponent, (*cluster).holdLink,
		(*cluster).moveLead, (*cluster).moveLead, (*cluster).campaignForCore, (*cluster).depose,
		(*cluster).flush, (*cluster).truncate, (*cluster).truncate, (*cluster).scrub, (*cluster).cancelRequest,
	}
	if c.reconfigures {
		all = append(all, (*cluster).reconfigure, (*cluster).reconfigure)
	}
	if *simRestores || r.IntN(4) == 0 {
		// Add leaveBehind several times, because the other faults seldom make a member lag far enough to need a
		// snapshot.
		f.kinds = append(f.kinds, (*cluster).leaveBehind, (*cluster).leaveBehind, (*cluster).leaveBehind)
	}
	if r.IntN(4) == 0 {
		f.kinds = append(f.kinds, (*cluster).depose, (*cluster).depose, (*cluster).depose)
	}
	share := 1 + r.IntN(4)
	for i, kind := range all {
		if r.IntN(4) < share || i == 2 {
			f.kinds = append(f.kinds, kind)
		}
	}
}

// randomMember returns a random member that satisfies the predicate, or nil if there is none.
func (c *cluster) randomMember(is func(*member) bool) *member {
	var some []*member
	for _, m := range c.members {
		if is(m) {
			some = append(some, m)
		}
	}
	if len(some) == 0 {
		return nil
	}
	return some[c.rng.IntN(len(some))]
}

func isUp(m *member) bool { return m.up }

// pickTarget returns a random running member. It prefers members that consider themselves the sequencer.
func (c *cluster) pickTarget() *member {
	if c.rng.IntN(2) == 0 {
		if m := c.randomMember(func(m *member) bool { return m.up && m.isSequencer }); m != nil {
			return m
		}
	}
	return c.randomMember(isUp)
}

// crash cuts a random member's power, maybe in the middle of a write.
func (c *cluster) crash() {
	if m := c.pickTarget(); m != nil {
		c.crashMember(m)
	}
}

func (c *cluster) crashMember(m *member) {
	c.powerOff(m)
	if c.rng.IntN(2) == 0 {
		m.open()
	}
}

// powerOff cuts a member's power.
func (c *cluster) powerOff(m *member) {
	c.tally.Crashes++
	keptLog := c.rng.IntN(2) == 0
	keptState := c.rng.IntN(2) == 0
	if n := m.writer.Waiting(); n > 0 && keptLog {
		must(m.writer.WriteUnsynced(c.rng.IntN(n + 1)))
	}
	c.trace("member %d crashes; what is not synced is kept: log %t, state %t", m.id, keptLog, keptState)
	m.crash(keptLog, keptState)
	for id := range c.members {
		other := uint64(id + 1)
		c.net.drop(other, m.id)
		if c.rng.IntN(2) == 0 {
			c.net.drop(m.id, other)
		}
		if o := c.members[id]; o.up && !c.net.links[m.id][other].cut && c.rng.IntN(3) > 0 {
			o.onMemberDown(m.id)
		}
	}
}

func (c *cluster) crashAll() {
	if c.rng.IntN(4) > 0 {
		return
	}
	for _, m := range c.members {
		if m.up {
			c.crashMember(m)
		}
	}
}

func (c *cluster) restart() {
	if m := c.randomMember(func(m *member) bool { return !m.up && !m.gone }); m != nil {
		m.open()
	}
}

// stopOne stops a member cleanly.
func (c *cluster) stopOne() {
	m := c.pickTarget()
	if m == nil {
		return
	}
	c.tally.Stops++
	c.trace("member %d stops", m.id)
	m.stop()
	if c.rng.IntN(2) == 0 {
		m.open()
	}
}

func (c *cluster) cutLink() {
	a := c.pickTarget()
	b := c.randomMember(isUp)
	if a == nil || a == b {
		return
	}
	if c.rng.IntN(2) == 0 {
		a, b = b, a
	}
	c.tally.Cuts++
	c.trace("nothing goes from member %d to %d", a.id, b.id)
	c.net.setCut(a.id, b.id, true)
}

// partition splits the network in two at random.
func (c *cluster) partition() {
	side := map[uint64]bool{}
	if m := c.pickTarget(); m != nil {
		side[m.id] = true
	}
	for _, m := range c.members {
		if c.rng.IntN(4) == 0 {
			side[m.id] = true
		}
	}
	c.tally.Cuts++
	c.trace("a partition: %v", side)
	for _, a := range c.members {
		for _, b := range c.members {
			if side[a.id] != side[b.id] {
				c.net.setCut(a.id, b.id, true)
			}
		}
	}
}

func (c *cluster) healNetwork() {
	if c.net.cuts > 0 {
		c.trace("the network is whole")
	}
	for _, a := range c.members {
		for _, b := range c.members {
			c.net.setCut(a.id, b.id, false)
		}
	}
}

// breakConnection drops all packets in flight between two members.
func (c *cluster) breakConnection() {
	a := c.pickTarget()
	b := c.randomMember(isUp)
	if a == nil || a == b {
		return
	}
	c.trace("the connections of members %d and %d break", a.id, b.id)
	c.net.drop(a.id, b.id)
	c.net.drop(b.id, a.id)
}

// randomDeadline returns a random step number in the near future.
func (c *cluster) randomDeadline() int { return c.now + 1<<c.rng.IntN(10) + c.rng.IntN(50) }

// pauseMember pauses a whole member.
func (c *cluster) pauseMember() {
	if m := c.pickTarget(); m != nil {
		c.tally.Pauses++
		m.pause.all = c.randomDeadline()
		c.trace("member %d stands still until %d", m.id, m.pause.all)
	}
}

// pauseComponent pauses one part of a member: its disk, its callers, or a group's loop or applier.
func (c *cluster) pauseComponent() {
	m := c.pickTarget()
	if m == nil {
		return
	}
	c.tally.Pauses++
	until := c.randomDeadline()
	g := c.rng.IntN(len(m.groups))
	switch c.rng.IntN(5) {
	case 0:
		m.pause.disk = until
		c.trace("the disk of member %d stands still until %d", m.id, until)
	case 1:
		m.pause.tasks = until
		c.trace("the callers of member %d stand still until %d", m.id, until)
	case 2, 3:
		m.pause.appliers[g] = until
		c.trace("the applier of group %d of member %d stands still until %d", g, m.id, until)
	default:
		m.pause.loops[g] = until
		c.trace("the loop of group %d of member %d stands still until %d", g, m.id, until)
	}
}

func (c *cluster) holdLink() {
	a := c.pickTarget()
	b := c.randomMember(isUp)
	if a == nil || a == b {
		return
	}
	if c.rng.IntN(2) == 0 {
		a, b = b, a
	}
	c.net.links[a.id][b.id].heldUntil = c.randomDeadline()
	c.trace("what goes from member %d to %d waits until %d", a.id, b.id, c.net.links[a.id][b.id].heldUntil)
}

// moveLead moves a group's leadership to another member.
func (c *cluster) moveLead() {
	m := c.pickTarget()
	if m == nil {
		return
	}
	g := c.rng.IntN(len(m.groups))
	switch c.rng.IntN(3) {
	case 0:
		gone := c.rng.IntN(2) == 0
		c.trace("member %d takes the lead of group %d, gone %t", m.id, g, gone)
		m.groups[g].RequestLeadership(gone)
	case 1:
		if to := m.otherVoter(); to != 0 {
			c.trace("member %d gives the lead of group %d to %d", m.id, g, to)
			m.groups[g].TransferLeadership(to)
		}
	default:
		if l := m.groups[g].Status().Leader; l != 0 && l != m.id {
			c.trace("member %d loses the leader of group %d", m.id, g)
			m.groups[g].ReportMemberDown(l, c.rng.IntN(2) == 0)
		}
	}
}

// campaignForCore makes a member take over the leadership of core, usually from the sequencer.
func (c *cluster) campaignForCore() {
	if m := c.randomMember(func(m *member) bool { return m.up && !m.isSequencer }); m != nil {
		c.trace("member %d stands for core", m.id)
		m.core().RequestLeadership(c.rng.IntN(2) == 0)
	}
}

// depose makes another member the sequencer. The old sequencer is not told, and keeps receiving requests.
func (c *cluster) depose() {
	m := c.randomMember(func(m *member) bool { return m.up && m.isSequencer })
	if m == nil {
		return
	}
	c.noMultiGroup = c.rng.IntN(2) == 0
	// In three of four cases, wait until the sequencer has finished its writes. This is the more revealing case,
	// because the deposed sequencer's answers are then not stuck behind a write that can never commit.
	if c.rng.IntN(4) > 0 {
		c.trace("member %d is deposed when nothing is in flight", m.id)
		c.deposing = m
		return
	}
	c.deposeNow(m)
}

// readyToDepose reports whether c.deposing, the sequencer that is about to be deposed, has no entries in flight.
func (c *cluster) readyToDepose() bool {
	m := c.deposing
	if m != nil && (!m.up || !m.isSequencer) {
		c.deposing = nil
		return false
	}
	return m != nil && !slices.ContainsFunc(m.groups, func(mg *group.ManualGroup) bool { return mg.InFlight() > 0 || (c.noMultiGroup && mg.Held()) })
}

func (c *cluster) deposeNow(m *member) {
	c.deposing = nil
	c.noFaultsUntil = c.now + c.rng.IntN(1000)
	other := c.randomMember(func(o *member) bool {
		return o.up && o != m && slices.Contains(m.core().Replicas().Voters, o.id)
	})
	if other == nil {
		return
	}
	c.tally.Cuts++
	c.trace("member %d is deposed by %d, and not told", m.id, other.id)
	c.deposed = m
	c.delayToDeposed = c.pieceBytes > 0 && c.rng.IntN(2) == 0
	if c.delayToDeposed {
		c.noFaultsUntil += 500 // Leave time to elect new leaders.
	}
	for _, o := range c.members {
		if o == m {
			continue
		}
		c.net.setCut(m.id, o.id, true)
		if c.delayToDeposed {
			c.net.links[o.id][m.id].heldUntil = c.noFaultsUntil
		} else {
			c.net.setCut(o.id, m.id, true)
		}
	}
	// The successor's epoch can begin only when every group has a reachable leader. So in most runs, make the successor
	// the leader of all groups.
	all := c.rng.IntN(4) > 0
	for g, mg := range other.groups {
		if all || g == 0 || c.rng.IntN(2) == 0 {
			mg.RequestLeadership(true)
		}
	}
}

// splitBrain stops the sequencer's clock and deposes the sequencer. It injects no other faults. Soon two members
// both act as the sequencer, and clients use both. Random faults rarely produce this case, because the old
// sequencer usually steps down before a new one begins.
func (c *cluster) splitBrain() {
	f := &c.faults
	f.tick = 60
	f.request = 0
	f.fault = 0
	f.lose = 0
	f.duplicate = 0
	f.reorder = 0
	f.colocateLeaders = true
	m := c.sequencer()
	for ; m == nil; m = c.sequencer() {
		c.step() // The sequencer is down for good. Wait for a new one.
	}
	if c.rng.IntN(2) == 0 {
		c.overtake(m)
		return
	}
	c.noMultiGroup = c.rng.IntN(2) == 0
	c.deposeNow(m)
	tickWeight := m.tickWeight
	m.tickWeight = 0
	epochs := c.epochs
	for until := c.now + 2000; c.now < until && c.epochs == epochs; {
		c.step()
	}
	if c.epochs > epochs && m.isSequencer {
		c.tally.Overthrown++
	}
	f.request = 8
	for range 100 + c.rng.IntN(300) {
		c.step()
	}
	m.tickWeight = tickWeight
	for range c.rng.IntN(500) {
		c.step()
	}
}

// overtake pauses the core group on the sequencer m, and makes another member the leader of all groups. m's other
// groups keep running, so m learns of its successor from a fence in one of them.
func (c *cluster) overtake(m *member) {
	other := c.randomMember(func(o *member) bool {
		return o.up && o != m && slices.Contains(m.core().Replicas().Voters, o.id)
	})
	if other == nil {
		return
	}
	c.trace("member %d is overtaken by %d", m.id, other.id)
	c.overtaken = m
	defer func() { c.overtaken = nil }()
	began := c.now
	epochs := c.epochs
	m.pause.loops[0] = began + 2000
	c.faults.colocateLeaders = false // Otherwise the old sequencer would take the leadership back.
	for ; c.now < began+2000 && c.epochs == epochs; c.step() {
		if (c.now-began)%200 == 0 {
			for _, mg := range other.groups {
				mg.RequestLeadership(true) // This has no effect in groups that the member already leads.
			}
		}
		if other.core().Status().Leader == other.id {
			c.faults.request = 3 // Send more requests while the new fences are in flight.
		}
	}
	if c.epochs > epochs {
		c.tally.Overtaken++
	}
	for range 50 + c.rng.IntN(200) {
		c.step()
	}
}

// releaseDelayedMessages lets messages reach the deposed member, so that it learns of its successor.
func (c *cluster) releaseDelayedMessages() {
	c.delayToDeposed = false
	c.tally.LateNews++
	c.trace("member %d hears of the others again", c.deposed.id)
	for _, o := range c.members {
		l := &c.net.links[o.id][c.deposed.id]
		l.heldUntil = 0
		for range min(len(l.queue), 20) {
			c.net.deliver(o.id, c.deposed.id)
		}
	}
}

// flush makes a member's applied state durable.
func (c *cluster) flush() {
	if m := c.pickTarget(); m != nil {
		must(m.state.Flush())
	}
}

// truncate truncates the logs of a random subset of the running members. Each log is truncated up to its
// group's durable applied index, or up to a slightly lower index.
func (c *cluster) truncate() {
	for _, m := range c.members {
		if !m.up || c.rng.IntN(3) == 0 {
			continue
		}
		if c.rng.IntN(2) == 0 {
			must(m.state.Flush())
		}
		keep := uint64(0)
		if c.rng.IntN(2) == 0 {
			keep = c.rng.Uint64N(20)
		}
		for g, s := range m.stores {
			durable, err := s.DurableApplied()
			must(err)
			if durable.Index > keep {
				must(m.logOf[g].Truncate(durable.Index - keep))
			}
		}
	}
}

// minLag is how many entries a cut-off member must miss before leaveBehind reconnects it.
const minLag = 5

// leaveBehind lets a member fall so far behind that it needs a snapshot. The first call cuts the member off. Later
// calls truncate the other members' logs. Once the member lags far enough, it is reconnected.
func (c *cluster) leaveBehind() {
	m := c.laggard
	if m == nil || !m.up {
		if m = c.randomMember(func(m *member) bool { return m.up && !m.isSequencer }); m != nil {
			c.trace("member %d is left behind", m.id)
			c.laggard = m
			c.setConnected(m, false)
		}
		return
	}
	ahead := false
	for _, o := range c.members {
		if o == m || !o.up {
			continue
		}
		must(o.state.Flush())
		for g, s := range o.stores {
			durable, err := s.DurableApplied()
			must(err)
			ahead = ahead || durable.Index > m.stores[g].Applied().Index+minLag
			if durable.Index > 0 {
				must(o.logOf[g].Truncate(durable.Index))
			}
		}
	}
	if ahead {
		c.trace("member %d comes back", m.id)
		c.laggard = nil
		c.setConnected(m, true)
	}
}

// setConnected restores or cuts the links between m and all other members.
func (c *cluster) setConnected(m *member, connected bool) {
	for _, o := range c.members {
		if o != m {
			c.net.setCut(m.id, o.id, !connected)
			c.net.setCut(o.id, m.id, !connected)
		}
	}
}

// findRestoring sets c.restoring to a member that is restoring a snapshot, and reports whether there is one.
func (c *cluster) findRestoring() bool {
	c.restoring = c.randomMember(func(m *member) bool {
		return m.up && slices.ContainsFunc(m.groups, func(mg *group.ManualGroup) bool { return mg.Restoring() > 0 })
	})
	return c.restoring != nil
}

// crashRestoring crashes the member that is restoring a snapshot.
func (c *cluster) crashRestoring() {
	c.tally.RestoresCrashed++
	m := c.restoring
	c.restoring = nil
	c.crashMember(m)
}

func (c *cluster) scrub() {
	if m := c.randomMember(isUp); m != nil {
		for _, s := range m.stores {
			must(s.Scrub(1+c.rng.IntN(8), func() bool { return c.rng.IntN(3) > 0 }))
		}
	}
}

// cancelRequest cancels a client's request.
func (c *cluster) cancelRequest() {
	if len(c.openCalls) == 0 {
		return
	}
	k := c.openCalls[c.rng.IntN(len(c.openCalls))]
	if k.kind == callProbe {
		return
	}
	c.trace("call %d is given up", k.n)
	k.task.next = nil
	c.finishCall(k, evaluate.Result{}, errGaveUp)
}

// heal ends all faults. Pending requests must be answered soon, new ones must succeed, and all
// members must converge.
func (c *cluster) heal() {
	c.faults = faults{tick: 400, colocateLeaders: true}
	c.deposing = nil
	c.deposed = nil
	c.laggard = nil
	c.restoring = nil
	c.noFaultsUntil = 0
	c.delayToDeposed = false
	c.trace("everything works again")
	c.healNetwork()
	for _, m := range c.members {
		m.pause = pause{loops: make([]int, len(c.groups)), appliers: make([]int, len(c.groups))}
		for from := range c.members {
			c.net.links[from+1][m.id].heldUntil = 0
		}
	}
	before := c.tally.Ticks
	c.runUntil("what was asked is not answered", func() bool { return len(c.openCalls) == 0 })
	c.failedProbes = nil
	for _, m := range c.members {
		if m.up {
			c.send(m, &evaluate.Range{Key: []byte{0}, End: []byte{0}}, callRead)
			c.failedProbes = append(c.failedProbes, m)
		}
	}
	c.runUntil("what is asked is not answered well", func() bool {
		again := c.failedProbes
		c.failedProbes = nil
		for _, m := range again {
			if m.up {
				c.requests.numPuts = 0
				c.send(m, c.requests.putOf(c.requests.group()), callProbe)
			}
		}
		return len(c.openCalls) == 0
	})
	c.runUntil("the members do not come to rest", c.quiet)
	for _, m := range c.members {
		if m.up {
			must(m.state.Flush())
		}
	}
	c.tally.LongestHeal = max(c.tally.LongestHeal, c.tally.Ticks-before)
}

// maxElectionTimeouts is the number of election timeouts after which cluster.runUntil gives up.
const maxElectionTimeouts = 30

func (c *cluster) runUntil(what string, is func() bool) {
	limit := c.tally.Ticks + maxElectionTimeouts*c.electionTicks*len(c.members)
	for !is() {
		if c.tally.Ticks > limit {
			violated("%s: %s", what, c.describe())
		}
		for _, m := range c.members {
			if !m.up && !m.gone {
				m.open()
			}
		}
		c.step()
	}
}

// quiet reports whether nothing is in flight and all members are up to date.
func (c *cluster) quiet() bool {
	c.collectActions()
	if len(c.enabledActions)+len(c.tasks) > 0 {
		return false
	}
	var sequencer *member
	for _, m := range c.members {
		if m.up && m.isSequencer {
			sequencer = m
		}
	}
	if sequencer == nil {
		return false
	}
	core := sequencer.core().Replicas()
	for _, m := range c.members {
		if !m.up {
			continue
		}
		if !core.Has(m.id) {
			return false
		}
		if m.inConfChange || m.line.Closed() != c.truth.last() || m.space.Compacted() != m.compactions.Decided {
			return false
		}
		for g, mg := range m.groups {
			a := mg.Status()
			b := sequencer.groups[g].Status()
			if !mg.Quiet() || a.Leader == 0 || a != b || !mg.Replicas().Equal(core) {
				return false
			}
		}
	}
	return true
}

// inFlight returns the number of packets in flight.
func (n *network) inFlight() (k int) {
	for i := range n.links {
		for j := range n.links[i] {
			k += len(n.links[i][j].queue)
		}
	}
	return k
}
