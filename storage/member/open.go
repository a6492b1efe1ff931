package member

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Open opens or creates the member's data, and starts the member's groups. Cancelling ctx aborts Open. The member
// serves clients once the channel from [Member.Ready] is closed.
//
// If the error of Open or of [Member.Close] wraps ErrRestart, the caller must start a new process.
func Open(ctx context.Context, cfg Config) (*Member, error) {
	m := newMember(cfg)
	m.tokenKeys.Renew(m.env.Now())
	opened := engine.StartTask(func() error { return m.open(ctx) })
	select {
	case <-opened.Done():
	case <-m.env.Failed:
		m.waitForTask(opened)
	case <-ctx.Done():
		m.waitForTask(opened)
	}
	if opened.Finished() && opened.Wait() == nil {
		return m, nil
	}
	return nil, m.abortOpen(ctx, opened)
}

// Repair is like Open with Config.OnRepair, but does not open the member. It returns nil if Open should be called again.
func Repair(ctx context.Context, cfg Config, _ *DamageError, onStatus func(RepairStatus)) error {
	cfg.OnRepair, cfg.Registerer = onStatus, nil
	m := newMember(cfg)
	defer m.env.Stop()
	if _, err := m.bootstrap(ctx); !errors.Is(err, ErrRestart) {
		return errors.Join(err, m.closeFiles())
	}
	return nil
}

// bootstrap gets a directory on which the member can run, and finds the member's identity.
func (m *Member) bootstrap(ctx context.Context) (*datadir.Facts, error) {
	c, claim := &m.cfg, m.cfg.claim()
	opened, err := bootstrap.Run(ctx, bootstrap.Config{
		Dir: c.dataDirConfig(),
		Intent: startup.Intent{
			Claim: *claim, Routes: c.Routes.String(), RoutesWith: c.RoutesWith, Force: c.ForceNewCluster,
			AutoRepair: c.AutoRepair, AutoJoin: c.AutoJoin, HoldsLayout: c.HoldFormat, AcceptsRoutes: c.AcceptsRoutes,
			NamesCluster: !c.InitialClusterIsDefault && !c.UsesDiscovery,
		},
		Version: c.Version, Client: c.client(), Listeners: c.PeerListeners, Exchange: c.Exchange, Convert: c.Convert, OnRepair: c.OnRepair,
		Fatal: m.env.Fail, ElectionTimeout: c.electionTimeout(), RequestTimeout: m.env.RequestTimeout(), Clock: c.Clock, Logger: c.Logger,
	})
	if damage, ok := errors.AsType[*DamageError](err); ok {
		damage.AtStart = true
	}
	if err != nil {
		return nil, err
	}
	facts := &opened.Facts
	m.mayRestart.Store(c.AutoRepair && !c.ForceNewCluster)
	m.env.ID, m.env.DirPath = facts.Identity, facts.Path
	m.useDir(opened.Dir)
	c.Dir, c.FS, c.ForceNewCluster = facts.Path, opened.Dir.FS(), opened.IsForced
	if opened.Log != nil {
		m.logs.Store = logstore.Files{Files: opened.Log}
	}
	m.guards.Dir, m.guards.Identity, m.guards.Files = opened.Dir, m.env.ID, opened.Log
	m.recovery.Load(facts.Record)
	m.publisher.home = facts.Home
	m.publisher.home.Token = claim.Token
	// A restore or a conversion gives the cluster an ID that the flags do not.
	isFromFlags := !facts.Origin.Value.IsRestored() && !m.env.ID.Joined
	if isFromFlags && claim.Err == nil && claim.Initial.ID != m.env.ID.ClusterID && !c.InitialClusterIsDefault && !c.AutoJoin {
		c.Logger.Warn("--initial-cluster does not match the cluster in the data directory; ignoring the flag",
			"data_dir", c.Dir, "cluster", FormatID(m.env.ID.ClusterID))
	}
	return facts, nil
}

func (m *Member) open(ctx context.Context) error {
	facts, err := m.bootstrap(ctx)
	if err != nil {
		return err
	}
	// Do not leave the verdict to Close, which may hang on the failed database.
	m.env.Workers.Go(func() {
		<-m.env.StopCtx.Done()
		m.recovery.Condemn(false)
	})
	err = m.env.FailIfDamaged(m.start(ctx, facts))
	// Drop the request before a client is served: a second forced start would remove the members that have joined since.
	if facts.Request.IsPresent && (err == nil || ctx.Err() == nil) {
		err = errors.Join(err, m.dir.DropRequest())
	}
	return err
}

func (m *Member) start(ctx context.Context, facts *datadir.Facts) error {
	mark := m.guards.Mark()
	// The disk may be full, so delete leftover files before opening the databases. Deleting a partial snapshot is safe,
	// because the leader resends it.
	if err := mvcc.RemoveIngests(m.cfg.FS, m.dir.StateDir()); err != nil {
		return err
	}
	if err := m.state.RemoveCheckpoints(); err != nil {
		return err
	}
	if err := m.history.RemoveIfOff(); err != nil {
		return err
	}
	if err := m.dir.RecordLogOwner(mark.Born); err != nil {
		return err
	}
	if err := m.logs.Open(); err != nil {
		return err
	}
	if err := m.state.Open(); err != nil {
		return err
	}
	if err := m.openReplicas(); err != nil {
		return err
	}
	m.history.Open()
	if m.cfg.ForceNewCluster && len(m.env.ID.Voters) > 1 && m.replicas.Core.Log.IsUnused() && m.env.Origin == identity.EmptyOrigin() {
		// The disk may have been wiped. --force-new-cluster would then replace the cluster's data with an empty store.
		return errNeverReplicated
	}
	if err := m.forceNewCluster(ctx); err != nil {
		return err
	}
	m.leases.Lessor = lease.New(lease.Config{Clock: m.cfg.Clock, MaxSilence: leasing.MaxSilence(m.env), Registerer: m.cfg.Registerer})
	if err := m.leases.Reload(m.replicas.Core.Store); err != nil {
		return err
	}
	if err := m.restrictions.load(); err != nil {
		return err
	}
	if err := m.formats.Load(); err != nil {
		return err
	}
	if err := m.openLine(); err != nil {
		return err
	}
	m.openPeers()
	m.logs.Writer = group.NewLogWriter(m.logs.Store, m.cfg.Clock, m.metrics.fsync)
	if err := m.openGroups(); err != nil {
		return err
	}
	m.armGuards(facts, mark)
	if err := m.startGroups(); err != nil {
		return err
	}
	m.register(m.cfg.Registerer)
	m.startWorkers()
	return nil
}

// openReplicas opens every group's state and log, and bootstraps the groups that are new.
func (m *Member) openReplicas() (err error) {
	stores := map[mvcc.GroupID]*mvcc.Store{}
	voters, rows := m.initialVoters()
	for _, g := range m.cfg.Routes.Groups() {
		r := &replica.Replica{GroupID: g.ID, Name: g.Name}
		if r.Store, err = mvcc.Open(m.state.DB, g.ID); err != nil {
			return err
		}
		if r.Log, err = group.OpenLog(m.logs.Store, g.ID); err != nil {
			return err
		}
		if g.ID != mvcc.CoreGroup {
			rows = nil
		} else if err := m.dir.CheckNotLost(r.Store.Applied(), r.Log.Bootstrapped()); err != nil {
			return err
		} else if err := m.loadOrigin(r); err != nil {
			return err
		}
		switch {
		case r.Log.Bootstrapped():
		case m.env.ID.Joined:
			err = r.Log.BeginEmpty()
		default:
			err = group.Bootstrap(r.Log, r.Store, voters, rows, m.state.Flush)
		}
		if err != nil {
			return err
		}
		m.compactions.Decide(r.Store.DeferCompactions())
		stores[g.ID] = r.Store
		m.replicas.All, m.replicas.Groups = append(m.replicas.All, r), m.replicas.Groups.With(g.ID)
	}
	m.replicas.Core = m.replicas.All[0]
	// Once core has data, record this fact in a file outside the database. If the database is later wiped, the file
	// shows that this member has lost its data and is not new.
	if m.replicas.Core.Store.Applied().Index > 0 {
		if err := m.dir.MarkStarted(); err != nil {
			return err
		}
	}
	m.health.Init()
	m.replicas.Space = keyspace.New(m.cfg.Routes, stores)
	m.reads.reader = heldReader{m.replicas.Space, m.env}
	if m.cfg.WrapReader != nil {
		m.reads.reader = m.cfg.WrapReader(m.reads.reader)
	}
	return nil
}

// openLine creates the sequencer and the [revline.Line], which tracks revisions across all groups.
func (m *Member) openLine() error {
	line := revline.Config{
		Sink:            m.cfg.Events,
		Hashes:          &m.scrubber.Journal,
		OnAdvance:       m.onAdvance,
		OnPromise:       m.promises.Send,
		OnEventsDropped: m.onEventsDropped,
	}
	for _, r := range m.replicas.All {
		closed, err := r.Store.Closed()
		if err != nil {
			return err
		}
		line.Groups = append(line.Groups, r.GroupID)
		line.Applied = append(line.Applied, r.Store.Applied())
		line.Closed = max(line.Closed, closed)
	}
	m.seq.RecordsIndex.Store(m.replicas.Core.Store.Applied().Index)
	m.compactions.WakeScrubber()
	m.replicas.Line = revline.New(line)
	m.compactions.Advance()
	cfg := m.evaluateConfig()
	cfg.Next, cfg.NextAt = m.replicas.Line.NextMultiGroup, m.replicas.Line.NextMultiGroupAt
	m.seq.Local = sequencer.New(sequencer.Config{
		Line: m.replicas.Line, Core: m.replicas.Core.Store, MultiGroup: evaluate.NewMultiGroup(m.replicas.Space, cfg), Logger: m.cfg.Logger,
		OnEpochBegin: m.onEpochBegin, OnEpochEnd: m.onEpochEnd, Fatal: m.env.Fail, Traced: m.cfg.Traced, Clock: m.cfg.Clock,
		// Run evaluations on worker goroutines, so that Member.Close waits for them before it closes the database.
		GoEvaluate: m.env.Workers.Go,
	})
	return nil
}

// evaluateConfig returns the evaluate.Config that all groups share.
func (m *Member) evaluateConfig() evaluate.Config {
	return evaluate.Config{
		Leases: m.leases, MinTTL: lease.MinTTL(m.cfg.TickInterval, m.cfg.ElectionTicks),
		CurrentRevision: m.replicas.Line.Current, Compacted: m.compactions.Decided.Load,
		Mirroring: m.restrictions.mirroring.Load, CheckVersion: m.records.CheckVersion, Limits: m.formats.Limits, Panicked: m.panicked,
		Time: func() int64 { return group.Time(m.Formats(), m.cfg.Clock) },
	}
}

func (m *Member) openGroups() error {
	var pacer *group.Pacer
	if !m.cfg.NoPacing {
		pacer = group.NewPacer(m.cfg.Clock)
	}
	held := newHeldWrites(&m.cfg)
	for i, r := range m.replicas.All {
		cfg := group.Config{
			ID: r.GroupID, Replica: m.env.ID.MemberID, Log: r.Log, Writer: m.logs.Writer, Store: r.Store,
			Line: m.replicas.Line, Evaluation: m.evaluateConfig(),
			Observer: observer{m, i}, Transport: m.transport,
			Clock: m.cfg.Clock, ElectionTicks: m.cfg.ElectionTicks, OnApplied: m.transport.AnnounceCommits,
			Logger: m.cfg.Logger.With("group", r.Name), Fatal: m.env.Fail, ApplySeconds: m.metrics,
			Traced: m.cfg.Traced, Formats: m.Formats, Pacer: pacer, HasSlowLookups: r.Store.HasSlowLookups,
			MaxRunning: m.cfg.MaxRunningWrites,
			OnHeld:     func(op evaluate.Op, numWaiting int, d time.Duration) { held.add(r.Name, op, numWaiting, d) },
		}
		if r.GroupID == mvcc.CoreGroup {
			cfg.Behind = m.promises.IsBehind
		} else {
			cfg.Core = m.replicas.Core
		}
		var err error
		if r.Group, err = group.Open(cfg); err != nil {
			return err
		}
	}
	return nil
}

func (m *Member) startGroups() error {
	var groups []*group.Group
	for _, r := range m.replicas.All {
		groups = append(groups, r.Group)
	}
	if err := m.membership.Load(); err != nil {
		return err
	}
	m.seq.Local.Start(groups)
	for _, r := range m.replicas.All {
		r.Start()
	}
	return nil
}

func (m *Member) startWorkers() {
	// Do not use m.env.Run, which does nothing once the member has failed. The groups must be stopped even then.
	m.env.Workers.Go(func() {
		<-m.env.StopCtx.Done()
		m.seq.Local.End()
		for _, r := range m.replicas.All {
			r.Stop()
		}
		// This member may have become the sequencer while the groups were stopping. End that new epoch too.
		m.seq.Local.End()
		m.writes.failAnswers()
	})
	if m.network.Peers != nil {
		m.env.Run(m.network.Serve)
		m.env.Run(m.network.CloseAfterDamage)
		m.env.Run(m.gate.Run)
		m.env.Run(m.keepPeersFile)
		if m.env.ID.Joined {
			m.env.Run(m.connectAfterJoin)
		}
	}
	m.env.Run(func(ctx context.Context) {
		m.publisher.run(ctx)
		m.publisher.keepHome(ctx)
	})
	m.env.Run(m.recovery.Run)
	m.env.Run(m.recovery.KeepCopies)
	m.env.Run(m.patrol.Run)
	m.env.Run(m.scrubber.Loop)
	m.env.Run(m.purger.Loop)
	m.env.Workers.Go(func() { m.state.FitCache(m.env.StopCtx) })
	if m.history.Store != nil {
		m.env.Run(m.history.Store.Run)
	}
	m.env.Run(m.tombstones.Loop)
	m.env.Run(m.truncator.Loop)
	m.env.Run(m.leaseKeeper.Expire)
	m.env.Run(m.leaseKeeper.ReportServing)
	m.env.Run(m.tick)
	m.env.Run(m.placer.Loop)
	m.env.Run(m.reconfig.ReconcileWithCore)
	m.env.Run(m.formats.Raise)
	m.env.Run(m.formats.AddHeadRows)
	m.env.Run(m.formats.EnableRunningCounts)
	m.env.Run(m.tokenKeys.Loop)
}

// openPeers creates the transport to the other members, unless the member has no peer listeners.
func (m *Member) openPeers() {
	if len(m.cfg.PeerListeners) == 0 {
		return
	}
	// Find a detour before a cut link causes an election.
	ticksPerPulse := max(m.cfg.ElectionTicks/5, 1)
	m.network.Peers = peer.New(peer.Config{
		ClusterID: m.env.ID.ClusterID, MemberID: m.env.ID.MemberID, Handler: handler{m}, HandleBatch: handler{m}.serveBatch, OnCallsDone: m.writes.onAnswers,
		Listeners: m.cfg.PeerListeners, TLSOnly: m.cfg.PeerTLSOnly, Dial: m.cfg.dialConfig(),
		FirstState: string(m.env.Origin.Encode()), AdmitFirstState: m.env.Origin.Admit,
		Logger: m.cfg.Logger, Clock: m.cfg.Clock, Registerer: m.cfg.Registerer,
		// Use the same limit as raft, whose followers wait at most two election timeouts to hear from their leader.
		MaxSilence:    2 * m.cfg.electionTimeout(),
		PulseInterval: time.Duration(ticksPerPulse) * m.cfg.TickInterval, TicksPerPulse: ticksPerPulse,
	})
}

// initialVoters returns the IDs of a new cluster's initial voters, and the encoded Info of each.
func (m *Member) initialVoters() ([]uint64, map[uint64][]byte) {
	var ids []uint64
	rows := map[uint64][]byte{}
	for _, v := range m.env.ID.Voters {
		ids = append(ids, v.ID)
		rows[v.ID] = peerapi.Encode(identity.Info{ID: v.ID, Name: v.Name, PeerURLs: v.PeerURLs})
	}
	return ids, rows
}

// loadOrigin sets m.env.Origin.
//
// REQUIRES: this process has not yet bootstrapped core.
func (m *Member) loadOrigin(core *replica.Replica) (err error) {
	var found bool
	if m.env.Origin, found, err = m.dir.ReadOrigin(); err != nil || !found && (core.Log.Bootstrapped() || m.env.ID.Joined) {
		return err
	}
	if found {
		return m.dir.SealOrigin(m.env.Origin)
	}
	// An older release restored this member without writing the ORIGIN file, which identifies the restored data. This
	// is the first start after the restore, so the file can be derived from core's state.
	m.env.Origin = identity.Origin{Revision: max(core.Store.Applied().Revision, mvcc.FirstRevision), Compacted: core.Store.DecidedCompaction()}
	return m.dir.WriteOrigin(m.env.Origin)
}
