package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/retention"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// Open opens or creates the member's data, and starts the member's groups. Cancelling ctx aborts Open. The member
// serves clients once the channel from [Member.Ready] is closed.
//
// If the error of Open or of [Member.Close] wraps ErrRestart, the caller must start a new process.
func Open(ctx context.Context, cfg Config) (*Member, error) {
	m := newMember(cfg)
	opened := engine.StartTask(func() error { return m.open(ctx) })
	select {
	case <-opened.Done():
	case <-m.env.Failed():
		m.waitForTask(opened)
	case <-ctx.Done():
		m.waitForTask(opened)
	}
	if opened.Finished() && opened.Wait() == nil {
		return m, nil
	}
	return nil, m.abortOpen(ctx, opened)
}

// bootstrap gets a directory on which the member can run, and finds the member's identity.
func (m *Member) bootstrap(ctx context.Context) (*datadir.Facts, error) {
	c := &m.cfg
	claim := m.cfg.claim()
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
	if errors.Is(err, ErrRemoved) {
		m.env.Fail(err)
	}
	if err != nil {
		return nil, err
	}
	facts := &opened.Facts
	// Only the flag forbids a restart. A request of "members recover" forces one start, and is then dropped.
	mayRestart := c.AutoRepair && !c.ForceNewCluster
	c.Dir = facts.Path
	c.FS = opened.Dir.FS()
	c.ForceNewCluster = opened.IsForced
	m.env.Identify(facts.Identity, facts.Path)
	m.dir = opened.Dir
	m.concerns = m.dir.Concerns(facts.Home)
	for _, concern := range m.concerns {
		c.Logger.Warn("the member's directories need attention", "problem", concern.Summary, "remedy", concern.Remedy)
	}
	m.buildDisks()
	m.logs = logstore.New(m.env, m.dir, opened.Log, logstore.Config{
		Routes: c.Routes, HoldFormat: c.HoldFormat, HasOwnDevice: m.dir.HasLogDevice(), SyncSeconds: m.metrics.fsync,
	})
	m.repairFile = guard.NewRepairFile(m.env, m.dir, facts.Record)
	m.mayRestart.Store(mayRestart)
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
	m.env.Go(func() {
		<-m.env.StopCtx().Done()
		m.repairFile.RecordRepair()
	})
	err = m.env.FailIfDamaged(m.start(ctx, facts))
	// Drop the request before a client is served: a second forced start would remove the members that have joined since.
	if facts.Request.IsPresent && (err == nil || ctx.Err() == nil) {
		err = errors.Join(err, m.dir.DropRequest())
	}
	return err
}

// start opens the data, builds the parts, and sets them to work.
func (m *Member) start(ctx context.Context, facts *datadir.Facts) error {
	mark := m.logs.Mark()
	if err := m.removeLeftovers(ctx); err != nil {
		return err
	}
	journal := new(mvcc.HashJournal)
	if err := m.openData(mark, journal); err != nil {
		return err
	}
	hasForceFlag := m.cfg.ForceNewCluster && !facts.Request.IsPresent
	abandoned, err := m.forceNewCluster(ctx, hasForceFlag)
	if err != nil {
		return err
	}
	if err := m.dir.RecordForced(hasForceFlag); err != nil {
		return err
	}
	if err := m.loadLocalParts(); err != nil {
		return err
	}
	m.buildLinks(abandoned)
	if err := m.loadRaise(); err != nil {
		return err
	}
	m.buildRequestPaths()
	m.buildClusterParts()
	m.buildMaintenanceParts(journal)
	// The history is open now, and keeps the versions that the last compaction frees.
	m.compactions.Advance()
	if err := m.openGroups(); err != nil {
		return err
	}
	m.buildGuards(facts, mark)
	m.publisher = m.newPublisher(facts.Home)
	if err := m.startGroups(); err != nil {
		return err
	}
	m.register(m.cfg.Registerer)
	if m.cfg.BeforeServing != nil {
		m.cfg.BeforeServing(m)
	}
	m.startWorkers()
	return nil
}

// removeLeftovers makes room before the databases are opened, because the disk may be full.
func (m *Member) removeLeftovers(ctx context.Context) error {
	// Deleting a partial snapshot is safe, because the leader resends it.
	if err := mvcc.RemoveIngests(m.cfg.FS, m.dir.StateDir()); err != nil {
		return err
	}
	if err := statedb.RemoveCheckpoints(m.dir); err != nil {
		return err
	}
	if m.cfg.History == nil {
		return retention.Remove(m.dir)
	}
	retention.MakeRoom(ctx, m.env, m.dir, m.cfg.History)
	return nil
}

// openData opens the raft logs, the state, and each group's share of both.
func (m *Member) openData(mark raftlog.Mark, journal *mvcc.HashJournal) (err error) {
	if err := m.dir.RecordLogOwner(mark.Born); err != nil {
		return err
	}
	if err := m.logs.Resume(); err != nil {
		return err
	}
	m.state, err = statedb.Open(m.env, m.dir, statedb.Config{CacheBytes: m.cfg.CacheBytes, MemTableBytes: m.cfg.MemTableBytes})
	if err != nil {
		return err
	}
	m.replicas, err = replica.Open(m.env, m.dir, m.state, m.logs.Files(), replica.Config{
		Routes: m.cfg.Routes,
		Line: revline.Config{
			Sink: m.cfg.Events, Hashes: journal, MaxHeldBytes: m.cfg.memoryShare(16, 64<<20),
			OnAdvance: m.onAdvance, OnPromise: m.onPromise, OnEventsDropped: m.onEventsDropped,
		},
	})
	return err
}

func (m *Member) startGroups() error {
	if err := m.roster.Load(); err != nil {
		return err
	}
	var groups []*group.Group
	for _, r := range m.replicas.All {
		groups = append(groups, r.Group)
	}
	m.seq.Local().Start(groups)
	for _, r := range m.replicas.All {
		r.Start()
	}
	return nil
}

func (m *Member) startWorkers() {
	// Do not use m.env.Run, which does nothing once the member has failed. The groups must be stopped even then.
	m.env.Go(func() {
		<-m.env.StopCtx().Done()
		m.seq.Local().End()
		for _, r := range m.replicas.All {
			r.Stop()
		}
		// This member may have become the sequencer while the groups were stopping. End that new epoch too.
		m.seq.Local().End()
		m.writes.failAnswers()
	})
	if m.network.Peers() != nil {
		m.env.Run(m.network.Serve)
		m.env.Run(m.network.CloseAfterDamage)
		m.env.Run(m.gate.Run)
		m.env.Run(m.keepPeersFile)
		if m.env.ID.Joined {
			m.env.Run(m.connectAfterJoin)
		} else if len(m.cfg.JoinURLs) > 0 {
			m.env.Run(m.watchJoinURLs)
		}
	}
	m.env.Run(m.publisher.run)
	m.env.Run(m.recovery.Run)
	m.env.Run(m.recovery.KeepCopies)
	m.env.Run(m.fileCheck.Run)
	m.env.Run(m.fileCheck.KeepLog)
	m.env.Run(m.scrubber.Loop)
	m.env.Run(m.purger.Loop)
	m.env.Go(func() { m.state.FitCache(m.env.StopCtx(), m.replicas.Bytes) })
	m.env.Run(m.history.Run)
	m.env.Run(m.sightings.Loop)
	m.env.Run(m.tombstones.Loop)
	m.env.Run(m.truncator.Loop)
	m.env.Run(m.leaseKeeper.Expire)
	m.env.Run(m.leaseKeeper.ReportServing)
	m.env.Run(m.tick)
	m.env.Run(m.placer.Loop)
	m.env.Run(m.reconfig.ReconcileWithCore)
	m.env.Run(m.raiser.Raise)
	m.env.Run(m.formats.AddHeadRows)
	m.env.Run(func(ctx context.Context) { m.formats.EnableRunningCounts(ctx, m.reads.readIndex) })
	m.env.Run(m.tokenKeys.Loop)
}
