package member

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// guideLeads keeps the groups' leads where they belong: with core's leader or,
// if they are spread, at their homes. It also repeats promises that may have been
// lost, and gives leads away when the disk has stalled.
func (m *Member) guideLeads(ctx context.Context) {
	ticker := m.cfg.Clock.NewTicker(m.cfg.TickInterval)
	defer ticker.Stop()
	g := &guide{m: m, since: make([]int, len(m.replicas)), leader: make([]uint64, len(m.replicas))}
	for {
		news := m.news.wait()
		select {
		case <-ctx.Done():
			return
		case <-news:
			g.look()
		case <-ticker.C():
			m.ticks.Add(1)
			for i := range g.since {
				g.since[i]++
			}
			g.look()
			m.promise()
			m.lookForStills()
			g.checkDisk()
			g.checkSequencer()
		}
	}
}

// guide is what guideLeads remembers.
type guide struct {
	m *Member
	// since counts the ticks since something was done about a group's lead, so
	// that it is given time to work.
	since []int
	// leader has each group's last known leader, until that one is lost.
	leader []uint64
	// elected is the tick at which core's leader last changed.
	elected uint64
	// ledCore says that this member led core when it last looked.
	ledCore bool
	// waiting counts the ticks for which it has led core and not been the sequencer.
	waiting int
	// isSlow says that the log's write under way was reported.
	isSlow bool
}

func (g *guide) look() {
	m := g.m
	leads := m.core.Status().Leader == m.id.MemberID
	if leads && !g.ledCore {
		// A new leader of core does not wait for anything.
		for i := range g.since {
			g.since[i] = m.cfg.ElectionTicks
		}
	}
	g.ledCore = leads
	for i, r := range m.replicas[1:] {
		g.lookAt(i+1, r, leads)
	}
	g.abandonDeposed()
}

// lookAt does what is to be done about one group's lead.
func (g *guide) lookAt(i int, r *replica, leadsCore bool) {
	m := g.m
	s := r.Status()
	isLost := func(id uint64) bool { return m.isAway(id) || !r.Replicas().Has(id) }
	leaderless := s.Leader == 0 || isLost(s.Leader)
	if !leaderless {
		g.leader[i], g.since[i] = s.Leader, max(g.since[i], 0) // An election is over.
	} else if last := g.leader[i]; last != 0 && isLost(last) {
		// A transfer that this leader was asked for will not come.
		g.leader[i], g.since[i] = 0, m.cfg.ElectionTicks
	}
	if g.since[i] < m.cfg.ElectionTicks/2 {
		return
	}
	switch {
	case s.Leader == m.id.MemberID && m.cfg.SpreadLeaders:
		if home := m.home(r); home != m.id.MemberID && !m.isAway(home) && !m.isLeaving(home) {
			g.since[i] = 0
			r.GiveLead(home)
		}
	case !leadsCore || s.Leader == m.id.MemberID:
	case leaderless:
		// If this member's log is behind it can't win, and the others need time for an
		// election of their own: up to twice the ticks.
		g.since[i] = -2 * m.cfg.ElectionTicks
		if !m.lagsIn(i) {
			r.TakeLead(true)
		}
	case !m.cfg.SpreadLeaders:
		g.since[i] = 0
		r.TakeLead(false)
	}
}

// home returns the member that should lead a group when leads are spread.
func (m *Member) home(r *replica) uint64 {
	voters := m.core.Replicas().Voters
	if len(voters) == 0 || r.id == mvcc.CoreGroup {
		return m.id.MemberID
	}
	core := max(slices.Index(voters, m.core.Status().Leader), 0)
	return voters[(core+int(r.id-mvcc.CoreGroup))%len(voters)]
}

func (m *Member) isConnected(id uint64) bool {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	_, ok := m.cluster.since[id]
	return ok || id == m.id.MemberID
}

// isAway reports whether a member has ended or is silent.
func (m *Member) isAway(id uint64) bool { return !m.isConnected(id) || m.isSilent(id) }

// heardFrom notes that a member has sent something.
func (m *Member) heardFrom(id uint64) { m.heard.Store(id, m.ticks.Load()) }

// isSilent says that a member has sent nothing for about an election timeout: it
// is cut off, or stands still, though its connection does not say so yet.
func (m *Member) isSilent(id uint64) bool { return m.silentTicks(id) > max(m.cfg.ElectionTicks-2, 0) }

// silentTicks returns the ticks since a member's last raft message, 0 if it has never sent one.
func (m *Member) silentTicks(id uint64) int {
	at, ok := m.heard.Load(id)
	if !ok {
		return 0
	}
	return int(m.ticks.Load() - at.(uint64))
}

// slowWrite is how long a write to the log may take before it is reported.
const slowWrite = 5 * time.Second

// reportSlow reports a write to the log that takes long, once, while it does. A database reports its own.
func (g *guide) reportSlow(took time.Duration) {
	m := g.m
	_, isFiles := m.logs.(logFiles)
	if slow := isFiles && took >= slowWrite; slow != g.isSlow {
		g.isSlow = slow
		if slow {
			m.metrics.logStalls.SlowDisk()
			m.cfg.Logger.Warn("disk is slow", "path", m.dir.path(logFilesName), "operation", "write", "took", took)
		}
	}
}

// checkDisk gives all leads away when the log has not been written for an
// election timeout: raft's ticks do not wait for the disk, so that nobody else
// would notice.
func (g *guide) checkDisk() {
	m := g.m
	stalled := m.writer.Stalled()
	g.reportSlow(stalled)
	if stalled < m.cfg.electionTimeout() {
		return
	}
	if to := m.successorNow(); to != 0 {
		for _, r := range m.replicas {
			if r.Status().Leader == m.id.MemberID {
				m.cfg.Logger.Warn("the disk of the log has stalled, giving the lead away", "group", r.name, "to", FormatID(to))
				r.GiveLead(to)
			}
		}
	}
}

// checkSequencer gives core's lead away if this member leads it and can't begin to
// be the sequencer, or can't do so in all groups: it lags far behind in another one, has no
// replica of it yet, or none any more, because the sequencer before was about to
// remove this member.
func (g *guide) checkSequencer() {
	m := g.m
	if m.core.Status().Leader != m.id.MemberID || m.isSequencer.Load() && m.isInAll() {
		g.waiting = 0
		return
	}
	if g.waiting++; g.waiting < 3*m.cfg.ElectionTicks {
		return
	}
	g.waiting = 0
	if to := m.successorNow(); to != 0 {
		m.cfg.Logger.Warn("this member leads core and can not be the sequencer of all groups, giving the lead away", "to", FormatID(to))
		m.core.GiveLead(to)
	}
}

// isInAll says whether this member has a replica of every group.
func (m *Member) isInAll() bool {
	return !slices.ContainsFunc(m.replicas, func(r *replica) bool { return !r.Replicas().Has(m.id.MemberID) })
}

// successor returns the voter that should lead after this one: of those that can be the sequencer
// soon the one that has most of core's log; 0 if there is none, or nobody could elect it.
func (m *Member) successor(ctx context.Context) uint64 {
	if !m.canElect() {
		return 0
	}
	for _, id := range m.candidates(ctx) {
		if m.canBeSequencer(ctx, id) {
			return id
		}
	}
	return 0
}

// canElect says whether enough voters are connected to elect a leader.
func (m *Member) canElect() bool {
	n, all := 0, m.core.Replicas().Voters
	for _, id := range all {
		if m.isConnected(id) {
			n++
		}
	}
	return n > len(all)/2
}

// successorNow is successor for those who must not wait for long.
func (m *Member) successorNow() uint64 {
	ctx, cancel := context.WithTimeout(m.stopCtx, m.cfg.electionTimeout()/2)
	defer cancel()
	return m.successor(ctx)
}

// candidates returns the other voters that live, who has most of core's log first.
// REQUIRES: this member leads core.
func (m *Member) candidates(ctx context.Context) []uint64 {
	ids := m.core.Replicas().Without(m.id.MemberID).Voters
	if len(ids) == 0 {
		return nil // and core's loop may wait for the disk
	}
	all, err := m.core.progress(ctx)
	if err != nil {
		return nil
	}
	// NB: raft's Active is false for a moment after every election timeout.
	ids = slices.DeleteFunc(ids, m.isAway)
	slices.SortStableFunc(ids, func(a, b uint64) int { return cmp.Compare(all[b].Match, all[a].Match) })
	return ids
}

// lost is told that another member's process is gone. If it led, the others need
// not wait out the election timeout: they stand for core one after another.
func (m *Member) lost(id uint64) {
	led := m.core.Status().Leader == id
	for _, rep := range m.replicas {
		rep.Lost(id, false)
	}
	r := m.core.Replicas()
	if !led || !slices.Contains(r.Voters, m.id.MemberID) {
		return
	}
	rank := 0
	for _, v := range r.Voters {
		if v < m.id.MemberID && v != id && m.isConnected(v) {
			rank++
		}
	}
	m.run(func(ctx context.Context) { m.stand(ctx, id, rank) })
}

// stand has this member stand for core, in the place of a member that is gone,
// until somebody leads it.
func (m *Member) stand(ctx context.Context, gone uint64, rank int) {
	// The others need a moment to find out for themselves; and who comes later in
	// the row gives those before it time to win.
	wait := m.cfg.TickInterval / 10
	wait += time.Duration(rank) * m.cfg.TickInterval
	for range m.cfg.ElectionTicks / 2 {
		timer := m.cfg.Clock.NewTimer(wait)
		select {
		case <-timer.C():
		case <-ctx.Done():
			timer.Stop()
			return
		}
		if l := m.core.Status().Leader; l != 0 && l != gone {
			return
		}
		m.core.Lost(gone, true)
		wait = m.cfg.TickInterval
	}
}
