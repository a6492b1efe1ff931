package member

import (
	"context"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leaderPlacer moves the leadership of each group to the member that should lead it. Its mutable fields are accessed
// only by the goroutine that runs leaderPlacer.loop.
type leaderPlacer struct {
	*env
	backend  *backend
	network  *network
	seq      *sequencerLink
	promises *promises
	health   *health
	pauses   *pauses
	handover *handover

	// ticksSinceMove counts, for each group, the ticks since the last attempt to move its leadership.
	ticksSinceMove []int
	// leader holds each group's last known leader, or 0 once that leader is lost.
	leader []uint64
	// electedAt is the tick at which core's leader last changed.
	electedAt uint64
	// ledCore reports whether this member was the leader of the core group at the last call of placeLeaders.
	ledCore bool
	// waitTicks counts the consecutive ticks in which this member has led the core group without being able to act as
	// the sequencer (see checkSequencer).
	waitTicks int
	// warnedSlow is true once the log write in progress has been reported as slow.
	warnedSlow bool
}

// loop moves the leadership of every group to the member that leads core. If SpreadLeaders is set, it moves
// the leadership to each group's preferred leader instead. loop also runs the member's periodic checks.
func (g *leaderPlacer) loop(ctx context.Context) {
	ticker := g.cfg.Clock.NewTicker(g.cfg.TickInterval)
	defer ticker.Stop()
	g.ticksSinceMove, g.leader = make([]int, len(g.backend.replicas)), make([]uint64, len(g.backend.replicas))
	for {
		news := g.seq.changed.wait()
		select {
		case <-ctx.Done():
			return
		case <-news:
			g.placeLeaders()
		case <-ticker.C():
			g.network.ticks.Add(1)
			for i := range g.ticksSinceMove {
				g.ticksSinceMove[i]++
			}
			g.placeLeaders()
			// Resend the sequencer's [revline.Promise], in case it was lost. The other members need it to advance their
			// closed revision.
			g.promises.send()
			g.pauses.tick()
			g.health.tick()
			g.checkDisk()
			g.checkSequencer()
		}
	}
}

func (g *leaderPlacer) placeLeaders() {
	leads := g.backend.core.Status().Leader == g.id.MemberID
	if leads && !g.ledCore {
		// This member has just become the leader of the core group. Skip the usual delay between leadership transfers.
		for i := range g.ticksSinceMove {
			g.ticksSinceMove[i] = g.cfg.ElectionTicks
		}
	}
	g.ledCore = leads
	for i, r := range g.backend.replicas[1:] {
		g.placeLeader(i+1, r, leads)
	}
	g.abandonDeposed()
}

// placeLeader moves the leadership of one group if necessary.
func (g *leaderPlacer) placeLeader(i int, r *replica, leadsCore bool) {
	s := r.Status()
	isLost := func(id uint64) bool { return g.network.isUnreachable(id) || !r.Replicas().Has(id) }
	leaderless := s.Leader == 0 || isLost(s.Leader)
	if !leaderless {
		// The group has a leader, so end any backoff from an earlier campaign. During a backoff, ticksSinceMove is
		// negative.
		g.leader[i], g.ticksSinceMove[i] = s.Leader, max(g.ticksSinceMove[i], 0)
	} else if last := g.leader[i]; last != 0 && isLost(last) {
		// The leader is gone. Stop waiting for any leadership transfer that this member has requested from it.
		g.leader[i], g.ticksSinceMove[i] = 0, g.cfg.ElectionTicks
	}
	if g.ticksSinceMove[i] < g.cfg.ElectionTicks/2 {
		return
	}
	switch {
	case s.Leader == g.id.MemberID && g.cfg.SpreadLeaders:
		to := g.preferredLeader(r)
		if to != g.id.MemberID && !g.network.isUnreachable(to) && !g.network.isLeaving(to) {
			g.ticksSinceMove[i] = 0
			r.TransferLeadership(to)
		}
	case !leadsCore || s.Leader == g.id.MemberID:
	case leaderless:
		// The group has no leader, so campaign. Delay the next attempt by two extra election timeouts: if this member's
		// log is behind, it cannot win, and the others need time to elect a leader.
		g.ticksSinceMove[i] = -2 * g.cfg.ElectionTicks
		if !g.promises.lagsIn(i) {
			r.RequestLeadership(true)
		}
	case !g.cfg.SpreadLeaders:
		g.ticksSinceMove[i] = 0
		r.RequestLeadership(false)
	}
}

// preferredLeader returns the member that should lead a group if SpreadLeaders is set.
func (g *leaderPlacer) preferredLeader(r *replica) uint64 {
	voters := g.backend.core.Replicas().Voters
	if len(voters) == 0 || r.id == mvcc.CoreGroup {
		return g.id.MemberID
	}
	core := max(slices.Index(voters, g.backend.core.Status().Leader), 0)
	return voters[(core+int(r.id-mvcc.CoreGroup))%len(voters)]
}

// slowWrite is the threshold at which a write to the raft log is reported as slow.
const slowWrite = 5 * time.Second

// reportSlow warns once about a slow write to the raft log files, while the write is still in progress. If the
// raft logs are stored in Pebble, it does not warn, because Pebble reports slow writes itself.
func (g *leaderPlacer) reportSlow(took time.Duration) {
	_, isFiles := g.backend.logs.(logFiles)
	if slow := isFiles && took >= slowWrite; slow != g.warnedSlow {
		g.warnedSlow = slow
		if slow {
			g.metrics.logStalls.SlowDisk()
			g.cfg.Logger.Warn("disk is slow", "path", g.backend.dir.path(logFilesName), "operation", "write", "took", took)
		}
	}
}

// checkDisk transfers the leadership of this member's groups if a log write has been stalled for an election timeout.
// The other members would not notice the stall, because raft's heartbeats do not wait for the disk.
func (g *leaderPlacer) checkDisk() {
	stalled := g.backend.writer.Stalled()
	g.reportSlow(stalled)
	if stalled < g.cfg.electionTimeout() {
		return
	}
	if to := g.handover.successorWithTimeout(); to != 0 {
		for _, r := range g.backend.replicas {
			if r.Status().Leader == g.id.MemberID {
				g.cfg.Logger.Warn("a write to the raft log has stalled; transferring leadership", "group", r.name, "to", FormatID(to))
				r.TransferLeadership(to)
			}
		}
	}
}

// checkSequencer transfers the leadership of the core group if this member has been unable to act as the sequencer for
// three election timeouts. The sequencer evaluates writes for all groups. So a member cannot be the sequencer while it
// lags far behind in a group, or while it lacks a replica because it is joining or leaving the cluster.
func (g *leaderPlacer) checkSequencer() {
	if g.backend.core.Status().Leader != g.id.MemberID || g.seq.isLocal.Load() && g.backend.hasAllReplicas() {
		g.waitTicks = 0
		return
	}
	if g.waitTicks++; g.waitTicks < 3*g.cfg.ElectionTicks {
		return
	}
	g.waitTicks = 0
	if to := g.handover.successorWithTimeout(); to != 0 {
		g.cfg.Logger.Warn("this member leads the core group but cannot become the sequencer, which evaluates writes "+
			"for all groups; transferring leadership", "to", FormatID(to))
		g.backend.core.TransferLeadership(to)
	}
}

// onLost is called when another member's process has terminated. If that member led the core group, the remaining
// members campaign one after another, without waiting for the election timeout.
func (g *leaderPlacer) onLost(id uint64) {
	led := g.backend.core.Status().Leader == id
	for _, rep := range g.backend.replicas {
		rep.ReportMemberDown(id, false)
	}
	r := g.backend.core.Replicas()
	if !led || !slices.Contains(r.Voters, g.id.MemberID) {
		return
	}
	rank := 0
	for _, v := range r.Voters {
		if v < g.id.MemberID && v != id && g.network.isConnected(v) {
			rank++
		}
	}
	g.run(func(ctx context.Context) { g.campaign(ctx, id, rank) })
}

// campaign starts elections in core until core has a leader other than lostLeader.
func (g *leaderPlacer) campaign(ctx context.Context, lostLeader uint64, rank int) {
	// First give the other members a moment to notice that the leader is lost. Then wait in order of rank, so that the
	// members campaign one after another. A member's rank is the number of connected voters with a lower ID.
	wait := g.cfg.TickInterval / 10
	wait += time.Duration(rank) * g.cfg.TickInterval
	term := g.backend.core.Status().Term
	for range g.cfg.ElectionTicks / 2 {
		timer := g.cfg.Clock.NewTimer(wait)
		select {
		case <-timer.C():
		case <-ctx.Done():
			timer.Stop()
			return
		}
		switch s := g.backend.core.Status(); {
		case s.Leader != 0 && s.Leader != lostLeader:
			return
		case s.Term != term:
			// An election is under way, and a new campaign would abort it. Wait longer, because an election takes two
			// consecutive disk syncs.
			term, wait = s.Term, time.Duration(2+rank)*g.cfg.TickInterval
		default:
			g.backend.core.ReportMemberDown(lostLeader, true)
			wait = g.cfg.TickInterval
		}
	}
}

// abandonDeposed aborts the pending calls to a former sequencer, once the core group has a new leader and the former
// sequencer has gone silent. Idempotent calls are then retried at the new sequencer. A write that was already sent
// fails with an error.
func (g *leaderPlacer) abandonDeposed() {
	leader, now := g.backend.core.Status().Leader, g.network.ticks.Load()
	if leader != g.leader[0] {
		g.leader[0], g.electedAt = leader, now
	}
	for _, id := range g.backend.core.Replicas().Voters {
		// Abort the calls to a member only if it had been silent for more than half an election timeout when the new
		// leader was elected. Silence that begins later is normal, because followers send each other no raft messages.
		//
		// If the former sequencer was responsive until the election, keep waiting for its answers. It can still report
		// which writes had no effect.
		wasOverdue := g.network.silentTicks(id)-int(now-g.electedAt) > g.cfg.ElectionTicks/2
		if leader != 0 && leader != id && wasOverdue && g.network.isSilent(id) {
			g.network.peers.Abandon(id, isForSequencer)
		}
	}
}
