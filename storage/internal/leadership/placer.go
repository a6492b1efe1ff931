package leadership

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// PlacerConfig configures a [Placer].
type PlacerConfig struct {
	// OnTick is called once per tick.
	OnTick func()
	// SpreadLeaders distributes the leadership of the groups over the members.
	SpreadLeaders bool
}

// Placer moves the leadership of each group to the member that should lead it. The mutable fields belong to the
// goroutine that runs [Placer.Loop].
type Placer struct {
	env      *node.Env
	replicas *replica.Set
	logs     *logstore.Logs
	network  *link.Network
	seq      *link.Sequencer
	handover *Handover
	pauses   *PauseDetector
	cfg      PlacerConfig

	// ticksSinceMove counts, for each group, the ticks since the last attempt to move its leadership.
	ticksSinceMove []int
	// coreLeader is core's leader at the last call of placeLeaders.
	coreLeader uint64
	// electedAt is the tick at which core's leader last changed.
	electedAt uint64
	// ledCore reports whether this member was the leader of the core group at the last call of placeLeaders.
	ledCore bool
	// waitTicks is how long this member has led core without being able to act as the sequencer.
	waitTicks int
	// appliedBeforeStall holds each group's applied index at the last check that found this leader's flushes at work.
	appliedBeforeStall []uint64
	// givingWay is set while a goroutine looks for a better leader. That goroutine clears it.
	givingWay atomic.Bool
}

// NewPlacer returns a Placer for the replicas of ho. The caller must run [Placer.Loop].
func NewPlacer(ho *Handover, pauses *PauseDetector, cfg PlacerConfig) *Placer {
	return &Placer{
		env: ho.env, replicas: ho.replicas, logs: ho.logs, network: ho.network, seq: ho.seq,
		handover: ho, pauses: pauses, cfg: cfg,
		ticksSinceMove:     make([]int, len(ho.replicas.All)),
		appliedBeforeStall: make([]uint64, len(ho.replicas.All)),
	}
}

// Loop moves the leadership of every group to core's leader, unless SpreadLeaders is set. It also runs the member's
// periodic checks.
func (p *Placer) Loop(ctx context.Context) {
	ticker := p.env.Clock.NewTicker(p.env.TickInterval)
	defer ticker.Stop()
	for {
		seqChanged := p.seq.Changed()
		select {
		case <-ctx.Done():
			return
		case <-seqChanged:
			p.placeLeaders()
		case <-ticker.C():
			p.network.Tick()
			for i := range p.ticksSinceMove {
				p.ticksSinceMove[i]++
			}
			p.placeLeaders()
			p.pauses.tick()
			p.cfg.OnTick()
			p.checkDisk()
			p.checkSequencer()
		}
	}
}

func (p *Placer) placeLeaders() {
	leads := p.replicas.Leads(p.replicas.Core)
	if leads && !p.ledCore {
		// This member has just become the leader of the core group. Skip the usual delay between leadership transfers.
		for i := range p.ticksSinceMove {
			p.ticksSinceMove[i] = p.env.ElectionTicks
		}
	}
	p.ledCore = leads
	for i, r := range p.replicas.All[1:] {
		p.placeLeader(i+1, r, leads)
	}
	p.abortCallsToOldSequencer()
}

// placeLeader moves the leadership of one group if necessary.
func (p *Placer) placeLeader(i int, r *replica.Replica, leadsCore bool) {
	s := r.Status()
	if s.Leader == 0 || p.network.IsUnreachable(s.Leader) || !r.Replicas().Has(s.Leader) {
		// The next leader serves for a while before it is asked to give way.
		p.ticksSinceMove[i] = 0
		if leadsCore {
			elect(r, s.Leader)
		}
		return
	}
	if p.ticksSinceMove[i] < p.env.ElectionTicks/2 {
		return
	}
	switch {
	case s.Leader == p.env.ID.MemberID && p.cfg.SpreadLeaders:
		to := p.PreferredLeader(r)
		if to != p.env.ID.MemberID && !p.network.IsUnreachable(to) && !p.network.IsLeaving(to) {
			p.ticksSinceMove[i] = 0
			p.env.Run(func(ctx context.Context) { p.spread(ctx, r, to) })
		}
	case !leadsCore || s.Leader == p.env.ID.MemberID:
	case !p.cfg.SpreadLeaders:
		p.ticksSinceMove[i] = 0
		r.RequestLeadership(false)
	}
}

// elect starts an election in a group that has no leader, or has lost the given one. If this member's log is too old to win,
// the group passes the candidacy to a better replica.
func elect(r *replica.Replica, lostLeader uint64) {
	switch {
	case lostLeader == 0:
		r.RequestLeadership(false)
	case r.Replicas().Has(lostLeader):
		r.ReportMemberDown(lostLeader, true)
	default:
		// The voters would ignore a pre-vote, because they have heard from the leader until its removal.
		r.RequestLeadership(true)
	}
}

// spread transfers a group to its preferred leader, unless that member lags, or a slow disk would prolong the election.
func (p *Placer) spread(ctx context.Context, r *replica.Replica, to uint64) {
	f, ok := p.handover.askFitness(ctx, to)
	if ok && max(f.logLatency, p.logs.Writer().Latency()) < p.env.ElectionTimeout()/slowDiskFactor && to == p.PreferredLeader(r) {
		r.TransferLeadership(to)
	}
}

// PreferredLeader returns the member that should lead r's group. It is used only with SpreadLeaders, and never for
// core.
func (p *Placer) PreferredLeader(r *replica.Replica) uint64 {
	voters := p.replicas.Core.Replicas().Voters
	if len(voters) == 0 {
		return p.env.ID.MemberID
	}
	core := max(slices.Index(voters, p.replicas.Core.Status().Leader), 0)
	return voters[(core+int(r.GroupID-mvcc.CoreGroup))%len(voters)]
}

// slowDiskFactor is how many times as long as the other members' a log write must take to justify an election.
const slowDiskFactor = 4

// flushStallTimeouts is the number of election timeouts for which a leader's flush may write nothing.
const flushStallTimeouts = 3

// checkDisk transfers the leadership of this member's groups if a log write or a flush has stalled, and a quorum has much
// faster disks. The other members would not notice the stall, because raft's heartbeats do not wait for the disk.
func (p *Placer) checkDisk() {
	stalled := p.logs.Writer().CurrentWriteDuration()
	p.logs.ReportSlow(stalled)
	if !slices.ContainsFunc(p.replicas.All, p.replicas.Leads) {
		return
	}
	numBetter := len(p.replicas.Core.Replicas().Voters)/2 + 1
	switch flushStalled := p.handover.flushStall(); {
	case stalled >= p.env.ElectionTimeout():
		p.giveWay("a write to the raft log has stalled; transferring leadership", p.replicas.All,
			numBetter, func(f fitness) bool { return f.logLatency <= stalled/slowDiskFactor })
	case flushStalled >= flushStallTimeouts*p.env.ElectionTimeout():
		// This member still serves small writes. Its successor could serve none until a quorum had worked off its backlog.
		applied := slices.Clone(p.appliedBeforeStall)
		p.giveWay("a flush of the database has stalled; transferring leadership", p.replicas.All,
			numBetter, func(f fitness) bool { return f.logLatency <= flushStalled/slowDiskFactor && f.hasApplied(applied) })
	case flushStalled == 0:
		for i, r := range p.replicas.All {
			p.appliedBeforeStall[i] = r.AppliedIndex()
		}
	}
}

// takeoverWrites is a generous count of the consecutive log writes with which a new sequencer takes over the groups.
const takeoverWrites = 16

// checkSequencer hands core's leadership to a member that is further ahead, if this member has led core for three
// election timeouts without becoming a working sequencer. That can happen if one of its replicas is missing or far
// behind. The time for the log writes does not count.
func (p *Placer) checkSequencer() {
	if !p.replicas.Leads(p.replicas.Core) || (p.seq.IsLocal() && p.replicas.HasAllReplicas()) {
		p.waitTicks = 0
		return
	}
	if p.waitTicks++; p.waitTicks < 3*p.env.ElectionTicks+int(takeoverWrites*p.logs.Writer().Latency()/p.env.TickInterval) {
		return
	}
	p.waitTicks = 0
	p.giveWay("this member leads the core group but is still not ready for writes; transferring leadership",
		p.replicas.All[:1], 1, func(f fitness) bool { return !p.replicas.HasAllReplicas() || p.handover.isAhead(f) })
}

// giveWay transfers the leadership of the groups if at least n other voters would do better. It does not block.
func (p *Placer) giveWay(warning string, groups []*replica.Replica, n int, isBetter func(fitness) bool) {
	if p.network.Peers() == nil || p.givingWay.Swap(true) {
		return
	}
	p.env.Run(func(ctx context.Context) {
		defer p.givingWay.Store(false)
		to := p.handover.betterVoter(ctx, n, isBetter)
		if to == 0 {
			return
		}
		if leader := p.replicas.Core.Status().Leader; leader != 0 && leader != p.env.ID.MemberID && !p.cfg.SpreadLeaders {
			to = leader // It asks for the other groups itself. A second candidate would split the vote.
		}
		for _, r := range groups {
			if p.replicas.Leads(r) {
				p.env.Logger.Warn(warning, "group", r.Name, "to", identity.FormatID(to)) //nolint:sloglint // The callers pass constants.
				r.TransferLeadership(to)
			}
		}
		p.env.Sleep(ctx, p.env.ElectionTimeout()/2) // Another transfer would abort this one.
	})
}

// OnLost is called when another member's process has terminated. If that member led the core group, the remaining
// members campaign one after another, without waiting for the election timeout.
func (p *Placer) OnLost(id uint64) {
	wasLeader := p.replicas.Core.Status().Leader == id
	for _, rep := range p.replicas.All {
		rep.ReportMemberDown(id, false)
	}
	r := p.replicas.Core.Replicas()
	if !wasLeader || !slices.Contains(r.Voters, p.env.ID.MemberID) {
		return
	}
	order := slices.DeleteFunc(slices.Sorted(slices.Values(r.Voters)), func(v uint64) bool { return v == id || !p.network.IsConnected(v) })
	p.env.Run(func(ctx context.Context) { p.campaign(ctx, id, order) })
}

// campaign starts elections in core until core has a leader other than lostLeader. The given voters take turns, one tick
// apart.
func (p *Placer) campaign(ctx context.Context, lostLeader uint64, order []uint64) {
	rank := slices.Index(order, p.env.ID.MemberID)
	// Give the other voters a moment to notice that the leader is lost.
	wait := p.env.TickInterval / 10
	wait += time.Duration(rank) * p.env.TickInterval
	term := p.replicas.Core.Status().Term
	for range p.env.ElectionTicks / 2 {
		if p.env.Await(ctx, nil, wait) != nil {
			return
		}
		switch s := p.replicas.Core.Status(); {
		case s.Leader != 0 && s.Leader != lostLeader:
			return
		case s.Term != term:
			// An election is under way, so wait rather than disrupt it. An election takes about two ticks, because the
			// candidate syncs its disk, and then the voters sync theirs.
			term = s.Term
			wait = time.Duration(2+rank) * p.env.TickInterval
		default:
			p.replicas.Core.ReportMemberDown(lostLeader, true)
			wait = time.Duration(len(order)) * p.env.TickInterval
		}
	}
}

// abortCallsToOldSequencer aborts the pending calls to a former sequencer that has gone silent. Idempotent calls are
// retried at the new sequencer. Writes that were already sent fail.
func (p *Placer) abortCallsToOldSequencer() {
	leader := p.replicas.Core.Status().Leader
	now := p.network.Ticks()
	if leader != p.coreLeader {
		p.coreLeader = leader
		p.electedAt = now
	}
	for _, id := range p.replicas.Core.Replicas().Voters {
		// A former leader is probably dead if it went silent well before core elected the current leader. Later silence
		// proves nothing: the former leader is now a follower, and followers send each other no raft messages.
		wasOverdue := p.network.SilentTicks(id)-int(now-p.electedAt) > p.env.ElectionTicks/2
		if leader != 0 && leader != id && wasOverdue && p.network.IsSilent(id) {
			p.network.Peers().Abandon(id, peerapi.IsForSequencer)
		}
	}
}
