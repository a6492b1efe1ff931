package member

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/checksum"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/export"
	"github.com/pebbledash/pebbledash/storage/internal/formats"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/health"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/leadership"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replication"
	"github.com/pebbledash/pebbledash/storage/internal/retention"
	"github.com/pebbledash/pebbledash/storage/internal/tokenkeys"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// This file builds the parts on the open data, in the order of [Member.start]. A part gets only earlier parts. Calls in the
// other direction go through callbacks of Member (observer.go, handler.go, guarded.go), and begin once all parts exist.

// loadLocalParts builds the parts that follow this member's state, and call no other member.
func (m *Member) loadLocalParts() (err error) {
	m.compactions = compaction.NewQueue(m.env, m.replicas)
	m.records = records.New(m.env, m.replicas.Core.Store)
	if m.leases, err = leasing.Open(m.env, m.replicas, m.cfg.Registerer); err != nil {
		return err
	}
	m.restrictions = &restrictions{env: m.env, records: m.records, leases: m.leases, holdLeases: m.cfg.HoldLeases}
	if err := m.restrictions.load(); err != nil {
		return err
	}
	m.formats, err = formats.Open(m.env, m.dir, m.replicas, m.records, formats.Config{
		Newest: m.cfg.Formats, HoldFormat: m.cfg.HoldFormat, MaxListedKeys: m.cfg.MaxListedKeys,
	})
	return err
}

// buildLinks builds the parts through which the others reach the cluster. abandoned is the result of forceNewCluster.
func (m *Member) buildLinks(abandoned []uint64) {
	m.network = link.NewNetwork(m.env, m.replicas, m.newPeers())
	m.seq = link.NewSequencer(m.env, m.replicas, m.network, m.records, m.newSequencer(), handler{m}.serveAsSequencer)
	m.promises = link.NewPromises(m.env, m.replicas, m.network)
	m.roster = membership.NewRoster(m.env, m.replicas, m.network, m.state.Flush, abandoned)
	m.transport = replication.NewTransport(m.env, m.dir, m.state, m.replicas, m.records, m.network, m.seq, m.cfg.MaxMessageBytes)
}

// loadRaise builds the part that raises the revision after a loss of writes.
func (m *Member) loadRaise() (err error) {
	m.raise = &revisionRaise{
		env: m.env, dir: m.dir, line: m.replicas.Line, seq: m.seq, compactions: m.compactions, restrictions: m.restrictions,
	}
	m.raise.floor, m.raise.isRequested, err = m.dir.ReadRaise()
	return err
}

// newPeers returns the transport to the other members, or nil if the member has no peer listeners.
func (m *Member) newPeers() *peer.Transport {
	if len(m.cfg.PeerListeners) == 0 {
		return nil
	}
	h := handler{m}
	// Find a detour before a cut link causes an election.
	ticksPerPulse := max(m.cfg.ElectionTicks/5, 1)
	return peer.New(peer.Config{
		ClusterID: m.env.ID.ClusterID, MemberID: m.env.ID.MemberID,
		Handler: h, HandleBatch: h.serveBatch, OnCallsDone: h.onCallsDone, ReleaseProbe: peerapi.MethodPlaceReports,
		Listeners: m.cfg.PeerListeners, TLSOnly: m.cfg.PeerTLSOnly, Dial: m.cfg.dialConfig(),
		FirstState: string(m.replicas.Origin.Encode()), AdmitFirstState: m.replicas.Origin.Admit,
		Logger: m.cfg.Logger, Clock: m.cfg.Clock, Registerer: m.cfg.Registerer,
		// Use the same limit as raft, whose followers wait at most two election timeouts to hear from their leader.
		MaxSilence:    2 * m.cfg.electionTimeout(),
		PulseInterval: time.Duration(ticksPerPulse) * m.cfg.TickInterval, TicksPerPulse: ticksPerPulse,
	})
}

// newSequencer returns the sequencer that works while this member leads core.
func (m *Member) newSequencer() *sequencer.Sequencer {
	evaluation := m.evaluateConfig()
	evaluation.Next = m.replicas.Line.NextMultiGroup
	evaluation.NextAt = m.replicas.Line.NextMultiGroupAt
	return sequencer.New(sequencer.Config{
		Line: m.replicas.Line, Core: m.replicas.Core.Store, MultiGroup: evaluate.NewMultiGroup(m.replicas.Space, evaluation),
		OnEpochBegin: m.onEpochBegin, OnEpochEnd: m.onEpochEnd, Fatal: m.env.Fail,
		Logger: m.cfg.Logger, Traced: m.cfg.Traced, Clock: m.cfg.Clock,
		// Run evaluations on worker goroutines, so that Member.Close waits for them before it closes the database.
		GoEvaluate: m.env.Go,
	})
}

// evaluateConfig returns the evaluate.Config that all groups share.
func (m *Member) evaluateConfig() evaluate.Config {
	return evaluate.Config{
		Leases: m.leases, MinTTL: lease.MinTTL(m.cfg.TickInterval, m.cfg.ElectionTicks),
		CurrentRevision: m.replicas.Line.Current, Compacted: m.compactions.Decided,
		CheckVersion: m.records.CheckVersion, Limits: m.formats.Limits, Panicked: m.panicked,
		// A raise names its revision, as a migration does, and no other write may come before it.
		Migrating: func() bool { return m.restrictions.migrating.Load() || m.raise.isPending() },
		Time:      func() int64 { return m.cfg.Clock.Now().UnixMilli() },
	}
}

// buildRequestPaths builds the paths of reads and writes, and the monitors that they consult.
func (m *Member) buildRequestPaths() {
	m.readiness = newReadiness(m.env, m.replicas, m.promises)
	m.health = health.NewMonitor(m.env, m.dir, m.replicas, m.logs, m.network, m.promises)
	m.pauses = leadership.NewPauseDetector(m.env, m.replicas, m.seq)
	var reader evaluate.Reader = heldReader{m.replicas.Space, m.env}
	if m.cfg.WrapReader != nil {
		reader = m.cfg.WrapReader(reader)
	}
	m.reads = &readPath{
		env: m.env, replicas: m.replicas, network: m.network, seq: m.seq, readiness: m.readiness,
		compactions: m.compactions, metrics: m.metrics, closedStall: m.health.ClosedStall, reader: reader,
		shown: make([]atomic.Int64, len(m.replicas.All)),
	}
	m.writes = &writePath{
		env: m.env, replicas: m.replicas, network: m.network, seq: m.seq, pauses: m.pauses,
		compactions: m.compactions, records: m.records, leases: m.leases, restrictions: m.restrictions,
		reads: m.reads, metrics: m.metrics, planes: m.cfg.Planes, maxAnswerBytes: m.cfg.MaxAnswerBytes, isPaced: !m.cfg.NoPacing,
	}
	m.leaseKeeper = leasing.NewKeeper(m.env, m.leases, m.seq, leasing.KeeperConfig{DoLocal: m.writes.doLocal})
}

// buildClusterParts builds the parts that move leaders, change members, and agree on formats and keys.
func (m *Member) buildClusterParts() {
	m.handover = leadership.NewHandover(m.env, m.replicas, m.logs, m.state, m.network, m.seq)
	m.placer = leadership.NewPlacer(m.handover, m.pauses, leadership.PlacerConfig{
		OnTick: m.health.Tick, SpreadLeaders: m.cfg.SpreadLeaders,
	})
	m.reconfig = membership.NewReconfig(m.roster, m.seq, m.handover, membership.ReconfigConfig{
		Dial: m.cfg.dialConfig(), OnPromotion: m.metrics.observePromotion,
		MaxLearners: m.cfg.MaxLearners, LaxReconfig: m.cfg.LaxReconfig, AutoJoin: m.cfg.AutoJoin, SpreadLeaders: m.cfg.SpreadLeaders,
	})
	m.raiser = formats.NewRaiser(m.formats, m.network, m.seq, m.roster, m.reconfig, m.writes.writeRecords)
	m.clocks = tokenkeys.NewClocks(m.env, m.network)
	m.tokenKeys = tokenkeys.NewRing(m.clocks, m.roster.IsRemoved)
}

// buildMaintenanceParts builds the parts that drop, keep, check and copy data. The revision line fills journal.
func (m *Member) buildMaintenanceParts(journal *mvcc.HashJournal) {
	m.truncator = replication.NewTruncator(m.env, m.state, m.logs, m.replicas, m.network, replication.TruncatorConfig{
		SnapshotCount: m.cfg.SnapshotCount, CatchUpEntries: m.cfg.CatchUpEntries, HeldLogBytes: m.cfg.HeldLogBytes,
	})
	m.tombstones = compaction.NewTombstoneWriter(m.env, m.replicas)
	m.sightings = records.NewSightings(m.env, m.records, records.SightingsConfig{
		Newest:  func(ctx context.Context) (mvcc.Moment, error) { return m.history.Newest(ctx) },
		IsAlone: func() bool { return len(m.roster.List()) == 1 }, WriteRecords: m.writes.writeRecords,
	})
	m.history = retention.Open(m.env, m.dir, m.state, m.replicas, m.records, m.network, retention.Config{
		Retention: m.cfg.History, Planes: m.cfg.Planes,
		Members: m.roster.List, ReadRevision: m.reads.revision, Sightings: m.sightings,
	})
	m.scrubber = compaction.NewScrubber(m.compactions, compaction.ScrubberConfig{
		Journal: journal, OnStep: m.history.EnforceSizeLimit, TimesHorizon: m.history.TimesHorizon,
		StepMillis: m.metrics.compactionPause, TotalMillis: m.metrics.compaction,
	})
	m.purger = retention.NewPurger(m.history, m.logs, m.seq, retention.PurgerConfig{
		ReadIndex: m.reads.readIndex, WriteRecords: m.writes.writeRecords, Do: m.writes.do, AwaitScrub: m.scrubber.Wait,
	})
	m.hasher = checksum.NewHasher(m.env, m.replicas, m.compactions, m.scrubber, checksum.HasherConfig{
		AwaitReady: m.readiness.wait, HashSeconds: m.metrics.hash, HashKVSeconds: m.metrics.hashRev,
	})
	m.comparer = checksum.NewComparer(m.hasher, m.network, checksum.ComparerConfig{
		Members: m.roster.List, ReadIndex: m.reads.readIndex, ClosedRevision: m.reads.closedRevision,
	})
	m.backups = export.NewBackups(m.env, m.dir, m.state, m.replicas, m.leases, m.network, export.Config{
		ReadIndex: m.reads.readIndex, ClosedRevision: m.reads.closedRevision, IsRemoved: m.roster.IsRemoved,
		MigrationFloor: m.records.MigrationFloor, Sightings: m.sightings,
	})
}

// openGroups gives each replica its raft group.
func (m *Member) openGroups() error {
	m.debts = &debtReporter{env: m.env, db: m.state.DB(), replicas: m.replicas, network: m.network, promises: m.promises}
	if !m.cfg.NoPacing {
		m.debts.pacer = group.NewPacer(m.cfg.Clock)
		m.debts.pacer.SetOwnDebt(m.debts.own)
	}
	onApplied := func() {
		m.debts.onApplied()
		m.transport.AnnounceCommits()
	}
	held := newHeldWrites(&m.cfg)
	m.completed = make([]atomic.Uint64, len(m.replicas.All))
	return m.replicas.OpenGroups(func(i int) group.Config {
		r := m.replicas.All[i]
		cfg := group.Config{
			ID: r.GroupID, Replica: m.env.ID.MemberID, Log: r.Log, Writer: m.logs.Writer(), Store: r.Store,
			Line: m.replicas.Line, Evaluation: m.evaluateConfig(),
			Observer: observer{m, i}, Transport: m.transport,
			Clock: m.cfg.Clock, ElectionTicks: m.cfg.ElectionTicks, OnApplied: onApplied,
			Logger: m.cfg.Logger.With("group", r.Name), Fatal: m.env.Fail, ApplySeconds: m.metrics,
			Traced: m.cfg.Traced, Pacer: m.debts.pacer, HasSlowLookups: r.Store.HasSlowLookups,
			MaxRunning: m.cfg.MaxRunningWrites, MaxInflightBytes: m.cfg.memoryShare(64, 16<<20),
			OnHeld: func(op evaluate.Op, numWaiting int, d time.Duration) { held.add(r.Name, op, numWaiting, d) },
		}
		if r.GroupID == mvcc.CoreGroup {
			cfg.Behind = m.promises.IsBehind
		} else {
			cfg.Core = m.replicas.Core
		}
		return cfg
	})
}

// buildGuards builds the parts that deal with damaged and lost data. mark is that of the log before this process wrote to it.
func (m *Member) buildGuards(facts *datadir.Facts, mark raftlog.Mark) {
	cfg := guard.Config{
		Member: guarded{m}, RepairFile: m.repairFile, Dir: m.dir, State: m.state.DB(), Logs: m.logs, Replicas: m.replicas,
		Peers: m.network.Peers(), Claim: *m.cfg.claim(), Client: m.cfg.client(),
		AutoRepair: m.cfg.AutoRepair, FoundingDelay: m.cfg.FoundingDelay, FileCheckInterval: m.cfg.FileCheckInterval,
	}
	m.gate = guard.NewGate(m.env, cfg, facts, mark, m.cfg.ForceNewCluster)
	m.permits = membership.NewPermits(m.reconfig)
	m.recovery = guard.NewRecovery(m.gate)
	m.fileCheck = guard.NewFileCheck(m.env, cfg, m.dir.HistoryDir(), m.history.AuditDir())
}

func (m *Member) newPublisher(home identity.Home) *publisher {
	claim := m.cfg.claim()
	home.Token = claim.Token
	home.Arrival = m.cfg.Clock.Now().UnixNano()
	return &publisher{
		env: m.env, dir: m.dir, replicas: m.replicas, seq: m.seq, roster: m.roster, gate: m.gate, readiness: m.readiness,
		reads: m.reads, reconfig: m.reconfig, formats: m.formats, raiser: m.raiser, recovery: m.recovery, raise: m.raise,
		name: m.cfg.Name, clientURLs: m.cfg.ClientURLs, peerURLs: claim.URLs, home: home, quota: m.cfg.quota,
	}
}
