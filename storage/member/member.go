package member

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/internal/checksum"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/export"
	"github.com/pebbledash/pebbledash/storage/internal/formats"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/health"
	"github.com/pebbledash/pebbledash/storage/internal/leadership"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/replication"
	"github.com/pebbledash/pebbledash/storage/internal/retention"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/internal/tokenkeys"
)

// Member is one running member. All methods may be called concurrently.
//
// A Member consists of parts, such as readPath and membership, each with its own state and locks. Only Member refers to
// all of them.
type Member struct {
	cfg     Config
	env     *node.Env
	metrics *metrics
	// revertCheck is nil until SetRevertCheck is called.
	revertCheck atomic.Pointer[func(context.Context) error]

	// The data, and the connections to the other members.
	dir      *DataDir
	replicas *replica.Set
	state    *statedb.State
	logs     *logstore.Logs
	network  *link.Network
	seq      *link.Sequencer

	// The parts that serve requests.
	reads        *readPath
	writes       *writePath
	records      *records.Cache
	leases       *leasing.Leases
	leaseKeeper  *leasing.Keeper
	restrictions *restrictions

	// The parts that manage the cluster.
	membership *membership.Roster
	reconfig   *membership.Reconfig
	formats    *formats.Tracker
	publisher  *publisher
	placer     *leadership.Placer
	handover   *leadership.Handover
	transport  *replication.Transport
	promises   *link.Promises
	clocks     *tokenkeys.Clocks
	tokenKeys  *tokenkeys.Ring

	// The following parts handle old versions and backups.
	compactions *compaction.Queue
	scrubber    *compaction.Scrubber
	tombstones  *compaction.TombstoneWriter
	truncator   *replication.Truncator
	history     *retention.History
	purger      *retention.Purger
	backups     *export.Backups

	// The parts that monitor the member.
	readiness *readiness
	health    *health.Monitor
	pauses    *leadership.PauseDetector
	hasher    *checksum.Hasher
	comparer  *checksum.Comparer

	// The parts that deal with damaged and lost data, and their configuration.
	guards   *guard.Config
	gate     *guard.Gate
	patrol   *guard.Patrol
	recovery *guard.Recovery

	// dropWarnings throttles the warning that watch events were dropped from memory.
	dropWarnings throttle.Throttle
	// mayRestart is set if a new process may follow a failure at once.
	mayRestart atomic.Bool
	closeOnce  sync.Once
}

// newMember creates and connects the parts of a member, without I/O. Each part depends only on earlier ones, except
// that [link.Sequencer] and the guards call back into Member.
func newMember(cfg Config) *Member {
	cfg.complete()
	m := &Member{cfg: cfg, metrics: newMetrics(cfg.Registerer)}
	m.env = node.New(node.Config{
		Clock: cfg.Clock, Logger: cfg.Logger, TickInterval: cfg.TickInterval, ElectionTicks: cfg.ElectionTicks,
		DirPath: cfg.Dir, Traced: cfg.Traced, Fatal: cfg.Fatal,
	})
	m.newBase()
	m.newGuards()
	m.newRequestParts()
	m.newClusterParts()
	m.newMaintenanceParts()
	return m
}

// useDir passes the open data directory to the parts that touch files.
func (m *Member) useDir(d *DataDir) {
	m.dir, m.state.Dir, m.logs.Dir, m.health.Dir, m.formats.Dir = d, d, d, d, d
	m.transport.Dir, m.history.Dir, m.purger.Dir, m.backups.Dir = d, d, d, d
}

func (m *Member) newBase() {
	m.replicas = &replica.Set{Env: m.env}
	m.state = &statedb.State{
		Env: m.env, Replicas: m.replicas, CacheBytes: m.cfg.CacheBytes, MemTableBytes: m.cfg.MemTableBytes,
		Flushed: make(chan struct{}, 1),
	}
	m.logs = &logstore.Logs{Env: m.env, Routes: m.cfg.Routes, MemTableBytes: m.cfg.MemTableBytes}
	m.network = &link.Network{Env: m.env, Replicas: m.replicas}
	m.seq = &link.Sequencer{
		Env: m.env, Replicas: m.replicas, Network: m.network, Serve: handler{m}.serveAsSequencer,
	}
	m.membership = &membership.Roster{
		Env: m.env, Replicas: m.replicas, Network: m.network, FlushState: m.state.Flush,
	}
	m.readiness = &readiness{Env: m.env, replicas: m.replicas, ready: make(chan struct{})}
	m.promises = &link.Promises{Env: m.env, Replicas: m.replicas, Network: m.network}
	m.health = &health.Monitor{Env: m.env, Replicas: m.replicas, Logs: m.logs, Promises: m.promises}
	m.pauses = &leadership.PauseDetector{Env: m.env, Replicas: m.replicas, Seq: m.seq}
}

func (m *Member) newRequestParts() {
	m.compactions = &compaction.Queue{Env: m.env, Replicas: m.replicas, ScrubDue: make(chan struct{}, 1)}
	m.records = &records.Cache{Env: m.env, Replicas: m.replicas, Seq: m.seq}
	m.leases = &leasing.Leases{Env: m.env, Replicas: m.replicas}
	m.restrictions = &restrictions{
		Env: m.env, records: m.records, leases: m.leases, holdLeases: m.cfg.HoldLeases,
	}
	m.reads = &readPath{
		Env: m.env, replicas: m.replicas, network: m.network, seq: m.seq, readiness: m.readiness,
		compactions: m.compactions, metrics: m.metrics, closedStall: m.health.ClosedStall,
	}
	m.writes = &writePath{
		Env: m.env, replicas: m.replicas, network: m.network, seq: m.seq, pauses: m.pauses,
		compactions: m.compactions, records: m.records, leases: m.leases, restrictions: m.restrictions,
		reads: m.reads, metrics: m.metrics, planes: m.cfg.Planes, maxAnswerBytes: m.cfg.MaxAnswerBytes,
	}
	m.leaseKeeper = &leasing.Keeper{
		Env: m.env, Replicas: m.replicas, Seq: m.seq, Leases: m.leases, ReadIndex: m.reads.readIndex,
		DoLocal: m.writes.doLocal,
	}
}

func (m *Member) newClusterParts() {
	m.handover = &leadership.Handover{Env: m.env, Replicas: m.replicas, Logs: m.logs, Network: m.network, Seq: m.seq}
	m.placer = &leadership.Placer{
		Env: m.env, Replicas: m.replicas, Logs: m.logs, Network: m.network, Seq: m.seq, Promises: m.promises,
		Pauses: m.pauses, Handover: m.handover, OnTick: m.health.Tick, SpreadLeaders: m.cfg.SpreadLeaders,
	}
	m.reconfig = &membership.Reconfig{
		Env: m.env, Replicas: m.replicas, Network: m.network, Seq: m.seq, Roster: m.membership,
		Handover: m.handover, Dial: m.cfg.dialConfig(), OnPromotion: m.metrics.observePromotion,
		MaxLearners: m.cfg.MaxLearners, LaxReconfig: m.cfg.LaxReconfig, AutoJoin: m.cfg.AutoJoin,
		SpreadLeaders: m.cfg.SpreadLeaders, ChangeSem: make(chan struct{}, 1),
	}
	m.formats = &formats.Tracker{
		Env: m.env, Replicas: m.replicas, Network: m.network, Seq: m.seq, Roster: m.membership,
		Records: m.records, Reconfig: m.reconfig, ReadIndex: m.reads.readIndex, WriteRecords: m.writes.writeRecords,
		Newest: m.cfg.Formats, HoldFormat: m.cfg.HoldFormat, MaxListedKeys: m.cfg.MaxListedKeys,
	}
	m.publisher = &publisher{
		Env: m.env, replicas: m.replicas, seq: m.seq, membership: m.membership, gate: m.gate, readiness: m.readiness,
		reads: m.reads, reconfig: m.reconfig, formats: m.formats, recovery: m.recovery, name: m.cfg.Name,
		clientURLs: m.cfg.ClientURLs,
	}
	m.transport = &replication.Transport{
		Env: m.env, Replicas: m.replicas, State: m.state, Network: m.network, Seq: m.seq, Records: m.records,
		MaxMessageBytes: m.cfg.MaxMessageBytes,
	}
	m.truncator = &replication.Truncator{
		Env: m.env, Replicas: m.replicas, State: m.state, Logs: m.logs, Network: m.network,
		SnapshotCount: m.cfg.SnapshotCount, CatchUpEntries: m.cfg.CatchUpEntries, HeldLogBytes: m.cfg.HeldLogBytes,
	}
	m.clocks = &tokenkeys.Clocks{Env: m.env, Network: m.network}
	m.tokenKeys = &tokenkeys.Ring{
		Env: m.env, Network: m.network, Clocks: m.clocks, IsRemoved: m.membership.IsRemoved,
	}
}

func (m *Member) newMaintenanceParts() {
	m.tombstones = &compaction.TombstoneWriter{Env: m.env, Replicas: m.replicas, Due: make(chan struct{}, 1)}
	m.history = &retention.History{
		Env: m.env, Replicas: m.replicas, State: m.state, Network: m.network, Records: m.records,
		Members: m.membership.List, ReadRevision: m.reads.revision, Retention: (*retention.HistoryConfig)(m.cfg.History), Planes: m.cfg.Planes,
	}
	m.scrubber = &compaction.Scrubber{
		Env: m.env, Replicas: m.replicas, Compactions: m.compactions, OnStep: m.history.EnforceSizeLimit,
		TimesHorizon: m.history.TimesHorizon, StepMillis: m.metrics.compactionPause, TotalMillis: m.metrics.compaction,
	}
	m.purger = &retention.Purger{
		Env: m.env, Replicas: m.replicas, State: m.state, Logs: m.logs, Network: m.network, Records: m.records,
		History: m.history, Members: m.membership.List, ReadIndex: m.reads.readIndex,
		WriteRecords: m.writes.writeRecords, Do: m.writes.do, AwaitScrub: m.scrubber.Wait,
	}
	m.hasher = &checksum.Hasher{
		Env: m.env, Replicas: m.replicas, State: m.state, Compactions: m.compactions, Scrubber: m.scrubber,
		AwaitReady: m.readiness.wait, HashSeconds: m.metrics.hash, HashKVSeconds: m.metrics.hashRev,
	}
	m.comparer = &checksum.Comparer{
		Env: m.env, Replicas: m.replicas, Network: m.network, Hasher: m.hasher, Members: m.membership.List,
		ReadIndex: m.reads.readIndex, ClosedRevision: m.reads.closedRevision,
	}
	m.backups = &export.Backups{
		Env: m.env, Replicas: m.replicas, State: m.state, Network: m.network, Leases: m.leases,
		ReadIndex: m.reads.readIndex, ClosedRevision: m.reads.closedRevision, IsRemoved: m.membership.IsRemoved,
	}
}
