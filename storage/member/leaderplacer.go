package member

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leaderPlacer moves the leadership of each group to the member that should lead it. The mutable fields belong to the
// goroutine that runs [leaderPlacer.loop].
type leaderPlacer struct {
	*env
	backend  *backend
	network  *network
	seq      *sequencerLink
	promises *promises
	health   *health
	pauses   *pauseDetector
	handover *handover

	// ticksSinceMove counts, for each group, the ticks since the last attempt to move its leadership.
	ticksSinceMove []int
	// leader holds each group's last known leader, or 0 once that leader is lost.
	leader []uint64
	// electedAt is the tick at which core's leader last changed.
	electedAt uint64
	// ledCore reports whether this member was the leader of the core group at the last call of placeLeaders.
	ledCore bool
	// waitTicks is how long this member has led core without being able to act as the sequencer.
	waitTicks int
	// warnedSlow is set after a warning about a slow write to the raft log. It prevents further warnings about that
	// write.
	warnedSlow bool
	// givingWay is set while a goroutine looks for a better leader. That goroutine clears it.
	givingWay atomic.Bool
}

// loop moves the leadership of every group to core's leader, unless SpreadLeaders is set. It also runs the member's
// periodic checks.
func (p *leaderPlacer) loop(ctx context.Context) {
	ticker := p.cfg.Clock.NewTicker(p.cfg.TickInterval)
	defer ticker.Stop()
	p.ticksSinceMove, p.leader = make([]int, len(p.backend.replicas)), make([]uint64, len(p.backend.replicas))
	for {
		seqChanged := p.seq.changed.Wait()
		select {
		case <-ctx.Done():
			return
		case <-seqChanged:
			p.placeLeaders()
		case <-ticker.C():
			p.network.ticks.Add(1)
			for i := range p.ticksSinceMove {
				p.ticksSinceMove[i]++
			}
			p.placeLeaders()
			// Resend the sequencer's [revline.Promise], in case it was lost. Without the promise, the other members
			// cannot advance their closed revision.
			p.promises.send()
			p.pauses.tick()
			p.health.tick()
			p.checkDisk()
			p.checkSequencer()
		}
	}
}

func (p *leaderPlacer) placeLeaders() {
	leads := p.backend.leads(p.backend.core)
	if leads && !p.ledCore {
		// This member has just become the leader of the core group. Skip the usual delay between leadership transfers.
		for i := range p.ticksSinceMove {
			p.ticksSinceMove[i] = p.cfg.ElectionTicks
		}
	}
	p.ledCore = leads
	for i, r := range p.backend.replicas[1:] {
		p.placeLeader(i+1, r, leads)
	}
	p.abortCallsToOldSequencer()
}

// placeLeader moves the leadership of one group if necessary.
func (p *leaderPlacer) placeLeader(i int, r *replica, leadsCore bool) {
	s := r.Status()
	isLost := func(id uint64) bool { return p.network.isUnreachable(id) || !r.Replicas().Has(id) }
	leaderless := s.Leader == 0 || isLost(s.Leader)
	if !leaderless {
		// The group has a leader, so end any backoff from an earlier campaign. During a backoff, ticksSinceMove is
		// negative.
		p.leader[i], p.ticksSinceMove[i] = s.Leader, max(p.ticksSinceMove[i], 0)
	} else if last := p.leader[i]; last != 0 && isLost(last) {
		// The leader is gone. Stop waiting for any leadership transfer that this member has requested.
		p.leader[i], p.ticksSinceMove[i] = 0, p.cfg.ElectionTicks
	}
	if p.ticksSinceMove[i] < p.cfg.ElectionTicks/2 {
		return
	}
	switch {
	case s.Leader == p.id.MemberID && p.cfg.SpreadLeaders:
		to := p.preferredLeader(r)
		if to != p.id.MemberID && !p.network.isUnreachable(to) && !p.network.isLeaving(to) {
			p.ticksSinceMove[i] = 0
			p.run(func(ctx context.Context) { p.spread(ctx, r, to) })
		}
	case !leadsCore || s.Leader == p.id.MemberID:
	case leaderless:
		// Start an election. Our log may be too old for us to win, so delay our next attempt. The delay lets other
		// members campaign.
		p.ticksSinceMove[i] = -2 * p.cfg.ElectionTicks
		if !p.promises.lagsIn(i) {
			r.RequestLeadership(true)
		}
	case !p.cfg.SpreadLeaders:
		p.ticksSinceMove[i] = 0
		r.RequestLeadership(false)
	}
}

// spread transfers a group to its preferred leader, unless that member lags, or a slow disk would prolong the election.
func (p *leaderPlacer) spread(ctx context.Context, r *replica, to uint64) {
	f, ok := p.handover.askFitness(ctx, to)
	if ok && max(f.logLatency, p.backend.writer.Latency()) < p.cfg.electionTimeout()/slowDiskFactor && to == p.preferredLeader(r) {
		r.TransferLeadership(to)
	}
}

// preferredLeader returns the member that should lead r's group. It is used only with SpreadLeaders, and never for
// core.
func (p *leaderPlacer) preferredLeader(r *replica) uint64 {
	voters := p.backend.core.Replicas().Voters
	if len(voters) == 0 {
		return p.id.MemberID
	}
	core := max(slices.Index(voters, p.backend.core.Status().Leader), 0)
	return voters[(core+int(r.id-mvcc.CoreGroup))%len(voters)]
}

// slowLogWriteThreshold is the duration at which a write to the raft log is reported as slow.
const slowLogWriteThreshold = 5 * time.Second

// reportSlow warns once about a slow write to the raft log files. Pebble reports its own slow writes.
func (p *leaderPlacer) reportSlow(took time.Duration) {
	_, isFiles := p.backend.logs.(logFiles)
	if slow := isFiles && took >= slowLogWriteThreshold; slow != p.warnedSlow {
		p.warnedSlow = slow
		if slow {
			p.metrics.logStalls.SlowDisk()
			p.cfg.Logger.Warn("disk is slow", "path", p.backend.dir.Path(datadir.LogFilesName), "operation", "write", "took", took)
		}
	}
}

// slowDiskFactor is how many times as long as the other members' a log write must take to justify an election.
const slowDiskFactor = 4

// checkDisk transfers the leadership of this member's groups if a log write has been stalled for an election timeout,
// and a quorum has much faster disks. The other members would not notice the stall, because raft's heartbeats do not
// wait for the disk.
func (p *leaderPlacer) checkDisk() {
	stalled := p.backend.writer.CurrentWriteDuration()
	p.reportSlow(stalled)
	if stalled >= p.cfg.electionTimeout() && slices.ContainsFunc(p.backend.replicas, p.backend.leads) {
		p.giveWay("a write to the raft log has stalled; transferring leadership", p.backend.replicas,
			len(p.backend.core.Replicas().Voters)/2+1, func(f fitness) bool { return f.logLatency <= stalled/slowDiskFactor })
	}
}

// takeoverWrites is a generous count of the consecutive log writes with which a new sequencer takes over the groups.
const takeoverWrites = 16

// checkSequencer hands core's leadership to a member that is further ahead, if this member has led core for three
// election timeouts without becoming a working sequencer. That can happen if one of its replicas is missing or far
// behind. The time for the log writes does not count.
func (p *leaderPlacer) checkSequencer() {
	if !p.backend.leads(p.backend.core) || p.seq.isLocal.Load() && p.backend.hasAllReplicas() {
		p.waitTicks = 0
		return
	}
	if p.waitTicks++; p.waitTicks < 3*p.cfg.ElectionTicks+int(takeoverWrites*p.backend.writer.Latency()/p.cfg.TickInterval) {
		return
	}
	p.waitTicks = 0
	p.giveWay("this member leads the core group but is still not ready for writes; transferring leadership",
		p.backend.replicas[:1], 1, func(f fitness) bool { return !p.backend.hasAllReplicas() || p.handover.isAhead(f) })
}

// giveWay transfers the leadership of the groups if at least n other voters would do better. It does not block.
func (p *leaderPlacer) giveWay(warning string, groups []*replica, n int, isBetter func(fitness) bool) {
	if p.network.peers == nil || p.givingWay.Swap(true) {
		return
	}
	p.run(func(ctx context.Context) {
		defer p.givingWay.Store(false)
		to := p.handover.betterVoter(ctx, n, isBetter)
		if to == 0 {
			return
		}
		for _, r := range groups {
			if p.backend.leads(r) {
				p.cfg.Logger.Warn(warning, "group", r.name, "to", FormatID(to)) //nolint:sloglint // The callers pass constants.
				r.TransferLeadership(to)
			}
		}
		p.sleep(ctx, p.cfg.electionTimeout()/2) // Another transfer would abort this one.
	})
}

// onLost is called when another member's process has terminated. If that member led the core group, the remaining
// members campaign one after another, without waiting for the election timeout.
func (p *leaderPlacer) onLost(id uint64) {
	wasLeader := p.backend.core.Status().Leader == id
	for _, rep := range p.backend.replicas {
		rep.ReportMemberDown(id, false)
	}
	r := p.backend.core.Replicas()
	if !wasLeader || !slices.Contains(r.Voters, p.id.MemberID) {
		return
	}
	rank := 0
	for _, v := range r.Voters {
		if v < p.id.MemberID && v != id && p.network.isConnected(v) {
			rank++
		}
	}
	p.run(func(ctx context.Context) { p.campaign(ctx, id, rank) })
}

// campaign starts elections in core until core has a leader other than lostLeader.
func (p *leaderPlacer) campaign(ctx context.Context, lostLeader uint64, rank int) {
	// Give the other voters a moment to notice that the leader is lost. The voters then campaign one tick apart, in
	// order of member ID. rank is this member's position in that order.
	wait := p.cfg.TickInterval / 10
	wait += time.Duration(rank) * p.cfg.TickInterval
	term := p.backend.core.Status().Term
	for range p.cfg.ElectionTicks / 2 {
		if p.await(ctx, nil, wait) != nil {
			return
		}
		switch s := p.backend.core.Status(); {
		case s.Leader != 0 && s.Leader != lostLeader:
			return
		case s.Term != term:
			// An election is under way, so wait rather than disrupt it. An election takes about two ticks, because the
			// candidate syncs its disk, and then the voters sync theirs.
			term, wait = s.Term, time.Duration(2+rank)*p.cfg.TickInterval
		default:
			p.backend.core.ReportMemberDown(lostLeader, true)
			wait = p.cfg.TickInterval
		}
	}
}

// abortCallsToOldSequencer aborts the pending calls to a former sequencer that has gone silent. Idempotent calls are
// retried at the new sequencer. Writes that were already sent fail.
func (p *leaderPlacer) abortCallsToOldSequencer() {
	leader, now := p.backend.core.Status().Leader, p.network.ticks.Load()
	if leader != p.leader[0] {
		p.leader[0], p.electedAt = leader, now
	}
	for _, id := range p.backend.core.Replicas().Voters {
		// A former leader is probably dead if it went silent well before core elected the current leader. Later silence
		// proves nothing: the former leader is now a follower, and followers send each other no raft messages.
		wasOverdue := p.network.silentTicks(id)-int(now-p.electedAt) > p.cfg.ElectionTicks/2
		if leader != 0 && leader != id && wasOverdue && p.network.isSilent(id) {
			p.network.peers.Abandon(id, isForSequencer)
		}
	}
}
