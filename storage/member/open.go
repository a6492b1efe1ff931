package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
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
	m.tokenKeys.renew(m.now())
	opened := startTask(func() error { return m.open(ctx) })
	select {
	case <-opened.done:
	case <-m.failed:
		m.waitForTask(opened)
	case <-ctx.Done():
		m.waitForTask(opened)
	}
	if opened.finished() && opened.err == nil {
		return m, nil
	}
	return nil, m.abortOpen(ctx, opened)
}

// Repair is like Open with Config.OnRepair, but does not open the member. It returns nil if Open should be called again.
func Repair(ctx context.Context, cfg Config, _ *DamageError, onStatus func(RepairStatus)) error {
	cfg.OnRepair, cfg.Registerer = onStatus, nil
	m := newMember(cfg)
	defer m.stop()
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
			AutoRepair: c.AutoRepair, AutoJoin: c.AutoJoin, HoldsLayout: c.HoldFormat,
		},
		Version: c.Version, Client: c.client(), Listeners: c.PeerListeners, Exchange: c.Exchange, Convert: c.Convert, OnRepair: c.OnRepair,
		Fatal: m.fail, ElectionTimeout: c.electionTimeout(), RequestTimeout: m.requestTimeout(), Clock: c.Clock, Logger: c.Logger,
	})
	if damage, ok := errors.AsType[*DamageError](err); ok {
		damage.AtStart = true
	}
	if err != nil {
		return nil, err
	}
	facts := &opened.Facts
	m.mayRestart.Store(c.AutoRepair && !c.ForceNewCluster)
	m.id, m.backend.dir, m.backend.routes = facts.Identity, opened.Dir, c.Routes
	c.Dir, c.FS, c.ForceNewCluster = facts.Path, opened.Dir.FS(), opened.IsForced
	if opened.Log != nil {
		m.backend.logs = logFiles{opened.Log}
	}
	m.guards.Dir, m.guards.Identity, m.guards.Files = opened.Dir, m.id, opened.Log
	m.recovery.Load(facts.Record)
	m.publisher.home = facts.Home
	m.publisher.home.Token = claim.Token
	if claim.Err == nil && claim.Initial.ID != m.id.ClusterID && conversionOf(facts.Origin.Value) == 0 && !c.InitialClusterIsDefault && !c.AutoJoin && !m.id.Joined {
		c.Logger.Warn("--initial-cluster does not match the cluster in the data directory; ignoring the flag",
			"data_dir", c.Dir, "cluster", FormatID(m.id.ClusterID),
			"remedy", "to apply the flag, stop this member and delete its data directory; "+
				"do so only if the member has never served clients")
	}
	return facts, nil
}

func (m *Member) open(ctx context.Context) error {
	facts, err := m.bootstrap(ctx)
	if err != nil {
		return err
	}
	// Do not leave the verdict to Close, which may hang on the failed database.
	m.workers.Go(func() {
		<-m.stopCtx.Done()
		m.recovery.Condemn(false)
	})
	err = m.failIfDamaged(m.start(ctx, facts))
	// Drop the request before a client is served: a second forced start would remove the members that have joined since.
	if facts.Request.IsPresent && (err == nil || ctx.Err() == nil) {
		err = errors.Join(err, m.backend.dir.DropRequest())
	}
	return err
}

func (m *Member) start(ctx context.Context, facts *datadir.Facts) error {
	mark := m.guards.Mark()
	// The disk may be full, so delete leftover files before opening the databases. Deleting a partial snapshot is safe,
	// because the leader resends it.
	if err := mvcc.RemoveIngests(m.cfg.FS, m.backend.dir.StateDir()); err != nil {
		return err
	}
	if err := errors.Join(m.backend.removeCheckpoints(), m.history.removeIfOff(), m.backend.dir.RecordLogOwner(mark.Born)); err != nil {
		return err
	}
	if err := m.backend.openDatabases(); err != nil {
		return err
	}
	if err := m.openReplicas(); err != nil {
		return err
	}
	m.history.open()
	if m.cfg.ForceNewCluster && len(m.id.Voters) > 1 && m.backend.core.log.IsUnused() && m.backend.origin == identity.EmptyOrigin() {
		// The disk may have been wiped. --force-new-cluster would then replace the cluster's data with an empty store.
		return errNeverReplicated
	}
	if err := m.backend.forceNewCluster(ctx); err != nil {
		return err
	}
	m.leases.Lessor = lease.New(lease.Config{Clock: m.cfg.Clock, Registerer: m.cfg.Registerer})
	if err := m.leases.load(m.backend.core.store); err != nil {
		return err
	}
	if err := m.restrictions.load(); err != nil {
		return err
	}
	if err := m.formats.load(); err != nil {
		return err
	}
	if err := m.openLine(); err != nil {
		return err
	}
	m.openPeers()
	m.backend.writer = group.NewLogWriter(m.backend.logs, m.cfg.Clock, m.metrics.fsync)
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
	voters, rows := m.backend.initialVoters()
	for _, g := range m.backend.routes.Groups() {
		r := &replica{id: g.ID, name: g.Name}
		if r.store, err = mvcc.Open(m.backend.state, g.ID); err != nil {
			return err
		}
		if r.log, err = group.OpenLog(m.backend.logs, g.ID); err != nil {
			return err
		}
		if g.ID != mvcc.CoreGroup {
			rows = nil
		} else if err := m.backend.dir.CheckNotLost(r.store.Applied(), r.log.Bootstrapped()); err != nil {
			return err
		} else if err := m.backend.loadOrigin(r); err != nil {
			return err
		}
		switch {
		case r.log.Bootstrapped():
		case m.id.Joined:
			err = r.log.BeginEmpty()
		default:
			err = group.Bootstrap(r.log, r.store, voters, rows, m.backend.flushState)
		}
		if err != nil {
			return err
		}
		m.compactions.decide(r.store.DeferCompactions())
		stores[g.ID] = r.store
		m.backend.replicas, m.backend.groups = append(m.backend.replicas, r), m.backend.groups.With(g.ID)
	}
	m.backend.core = m.backend.replicas[0]
	// Once core has data, record this fact in a file outside the database. If the database is later wiped, the file
	// shows that this member has lost its data and is not new.
	if m.backend.core.store.Applied().Index > 0 {
		if err := m.backend.dir.MarkStarted(); err != nil {
			return err
		}
	}
	m.health.applyStalls, m.health.commitStalls = make([]stallCounter, len(m.backend.replicas)), make([]stallCounter, len(m.backend.replicas))
	m.backend.space = keyspace.New(m.backend.routes, stores)
	m.reads.reader = heldReader{m.backend.space, m.env}
	if m.cfg.WrapReader != nil {
		m.reads.reader = m.cfg.WrapReader(m.reads.reader)
	}
	return nil
}

// openLine creates the sequencer and the [revline.Line], which tracks revisions across all groups.
func (m *Member) openLine() error {
	line := revline.Config{
		Sink:            m.cfg.Events,
		Hashes:          &m.scrubber.journal,
		OnAdvance:       m.onAdvance,
		OnPromise:       m.promises.send,
		OnEventsDropped: m.onEventsDropped,
	}
	for _, r := range m.backend.replicas {
		closed, err := r.store.Closed()
		if err != nil {
			return err
		}
		line.Groups = append(line.Groups, r.id)
		line.Applied = append(line.Applied, r.store.Applied())
		line.Closed = max(line.Closed, closed)
	}
	m.seq.recordsIndex.Store(m.backend.core.store.Applied().Index)
	m.compactions.wakeScrubber()
	m.backend.line = revline.New(line)
	m.compactions.advance()
	cfg := m.evaluateConfig()
	cfg.Next, cfg.NextAt = m.backend.line.NextMultiGroup, m.backend.line.NextMultiGroupAt
	m.seq.local = sequencer.New(sequencer.Config{
		Line: m.backend.line, Core: m.backend.core.store, MultiGroup: evaluate.NewMultiGroup(m.backend.space, cfg), Logger: m.cfg.Logger,
		OnEpochBegin: m.onEpochBegin, OnEpochEnd: m.onEpochEnd, Fatal: m.fail, Traced: m.cfg.Traced, Clock: m.cfg.Clock,
		// Run evaluations on worker goroutines, so that Member.Close waits for them before it closes the database.
		GoEvaluate: m.workers.Go,
	})
	return nil
}

// evaluateConfig returns the evaluate.Config that all groups share.
func (m *Member) evaluateConfig() evaluate.Config {
	return evaluate.Config{
		Leases: m.leases, MinTTL: lease.MinTTL(m.cfg.TickInterval, m.cfg.ElectionTicks),
		CurrentRevision: m.backend.line.Current, Compacted: m.compactions.decided.Load,
		Mirroring: m.restrictions.mirroring.Load, CheckVersion: m.records.checkVersion, Limits: m.formats.limits, Panicked: m.panicked,
		Time: func() int64 { return group.Time(m.Formats(), m.cfg.Clock) },
	}
}

func (m *Member) openGroups() error {
	pacer := group.NewPacer(m.cfg.Clock)
	for i, r := range m.backend.replicas {
		cfg := group.Config{
			ID: r.id, Replica: m.id.MemberID, Log: r.log, Writer: m.backend.writer, Store: r.store,
			Line: m.backend.line, Evaluation: m.evaluateConfig(),
			Observer: observer{m, i}, Transport: m.transport,
			Clock: m.cfg.Clock, Tick: m.cfg.TickInterval, ElectionTicks: m.cfg.ElectionTicks,
			Logger: m.cfg.Logger.With("group", r.name), Fatal: m.fail, ApplySeconds: m.metrics,
			Traced: m.cfg.Traced, Formats: m.Formats, Pacer: pacer, HasSlowLookups: r.store.HasSlowLookups,
		}
		if r.id == mvcc.CoreGroup {
			cfg.Behind = m.promises.isBehind
		} else {
			cfg.Core = m.backend.core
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
	for _, r := range m.backend.replicas {
		groups = append(groups, r.Group)
	}
	if err := m.membership.load(); err != nil {
		return err
	}
	m.seq.local.Start(groups)
	for _, r := range m.backend.replicas {
		r.Start()
	}
	return nil
}

func (m *Member) startWorkers() {
	// Do not use m.run, which does nothing once the member has failed. The groups must be stopped even then.
	m.workers.Go(func() {
		<-m.stopCtx.Done()
		m.seq.local.End()
		for _, r := range m.backend.replicas {
			r.Stop()
		}
		// This member may have become the sequencer while the groups were stopping. End that new epoch too.
		m.seq.local.End()
		m.writes.failAnswers()
	})
	if m.network.peers != nil {
		m.run(m.network.serve)
		m.run(m.network.closeAfterDamage)
		m.run(m.gate.Run)
		m.run(m.membership.keepPeersFile)
		if m.id.Joined {
			m.run(m.membership.connectAfterJoin)
		}
	}
	m.run(m.publisher.run)
	m.run(m.recovery.Run)
	m.run(m.patrol.Run)
	m.run(m.scrubber.loop)
	m.run(m.purger.loop)
	m.workers.Go(func() { fitCache(m.stopCtx, m.backend.cache, &m.backend.lists, m.cfg.MemTableBytes, m.Bytes) })
	if m.history.store != nil {
		m.run(m.history.store.Run)
	}
	m.run(m.tombstones.loop)
	m.run(m.truncator.loop)
	m.run(m.leaseKeeper.expire)
	m.run(m.placer.loop)
	m.run(m.reconfig.reconcileWithCore)
	m.run(m.formats.raise)
	m.run(m.formats.addHeadRows)
	m.run(m.enableRunningCounts)
	m.run(m.tokenKeys.loop)
}

// openPeers creates the transport to the other members, unless the member has no peer listeners.
func (m *Member) openPeers() {
	if len(m.cfg.PeerListeners) == 0 {
		return
	}
	m.network.peers = peer.New(peer.Config{
		ClusterID: m.id.ClusterID, MemberID: m.id.MemberID, Handler: handler{m}, HandleBatch: m.writes.serveBatch, OnCallsDone: m.writes.onAnswers,
		Listeners: m.cfg.PeerListeners, TLSOnly: m.cfg.PeerTLSOnly, Dial: m.cfg.dialConfig(),
		FirstState: string(m.backend.origin.Encode()), AdmitFirstState: m.backend.origin.Admit,
		Logger: m.cfg.Logger, Clock: m.cfg.Clock, Registerer: m.cfg.Registerer,
		// Use the same limit as raft, whose followers wait at most two election timeouts to hear from their leader.
		MaxSilence: 2 * m.cfg.electionTimeout(),
		// Find a detour before a cut link causes an election.
		PulseInterval: m.cfg.electionTimeout() / 5,
	})
}
