package member

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Config of a Member. Fields have usable zero values unless said.
type Config struct {
	// Dir is the data directory. Required.
	Dir string
	// FS is the file system; nil is the operating system's.
	FS engine.FS
	// Name, PeerURLs, ClientURLs, InitialCluster and ClusterToken are etcd's
	// flags of those names.
	Name           string
	PeerURLs       []string
	ClientURLs     []string
	InitialCluster string
	ClusterToken   string
	// PresumedCluster says that nobody has named the members, and InitialCluster is this one
	// alone.
	PresumedCluster bool
	// InitialName is what InitialCluster calls this member; "" is Name.
	InitialName string
	// Join says that the member joins a cluster that is there.
	Join bool
	// ForceNewCluster makes the member of a data directory that has one the only member of
	// its cluster, which has lost its quorum for good. What only the others have is lost.
	ForceNewCluster bool
	// Routes are the cluster's, nil for core alone. All members must have the
	// same.
	Routes *route.Table
	// PeerListeners are where other members come in; a member without serves none.
	// PeerTLS makes the configuration of a connection to them.
	PeerListeners []net.Listener
	PeerTLS       func() *tls.Config
	// PeerTLSOnly reports whether all PeerListeners use TLS.
	PeerTLSOnly bool
	// PeerLocalAddr is the source address of connections to them; if it is zero, the system chooses one.
	PeerLocalAddr netip.Addr
	// SpreadLeaders gives each group's lead another home.
	SpreadLeaders bool
	// LaxReconfig leaves out the checks that a change of the members would not
	// lose the quorum; MaxLearners bounds the learners.
	LaxReconfig bool
	MaxLearners int
	// SnapshotCount is how many entries of a group are applied before its log is truncated,
	// at the latest: etcd's --snapshot-count, 10000 if it is 0.
	SnapshotCount uint64
	// CatchUpEntries are kept in each log for members that are behind, so that
	// these need no snapshot: etcd's --snapshot-catchup-entries, 5000 if it is 0.
	CatchUpEntries uint64
	// HeldLogBytes bounds what a group's log is kept for replicas that are sent a snapshot;
	// 1 GiB if it is 0.
	HeldLogBytes int64
	// Version is this program's, noted in a data directory that it makes.
	Version string
	// TickInterval is raft's tick, etcd's heartbeat interval; ElectionTicks is
	// the election timeout in ticks.
	TickInterval  time.Duration
	ElectionTicks int
	Clock         clock.Clock
	Logger        *slog.Logger
	Registerer    prometheus.Registerer
	// History says which versions are kept when a compaction frees them; nil keeps none, and
	// removes those that there are.
	History *HistoryConfig
	// Traced says that the contexts of requests may have a tracing.Request.
	Traced bool
	// MaxMessageBytes is how long a raft message may be that is sent with others,
	// peer.MaxPayloadBytes if it is 0.
	MaxMessageBytes int
	// MaxAnswerBytes is how long the answer to a request may be that another member has passed on,
	// peer.MaxPayloadBytes if it is 0.
	MaxAnswerBytes int
	// MaxListed is how many keys a request may delete that the log names one by one; as
	// group.Limits has it if it is 0.
	MaxListed int
	// Formats is the newest level of formats that this member reads, group.NewestFormats
	// if it is 0: tests run members of several versions.
	Formats group.Formats
	// Events is told of changes. May be nil.
	Events revline.Sink
	// Through returns what clients' reads go through before they come to the state;
	// it must give the same answers. May be nil.
	Through func(evaluate.Reader) evaluate.Reader
	// RecordsChanged is told of every table of records that was changed, after the
	// change is applied; it may not wait for the member. May be nil.
	RecordsChanged func(table string)
	// ProgressWanted receives the arguments of other members' WantProgress. It must not block or keep
	// the key. May be nil.
	ProgressWanted func(key []byte, revision int64)
	// Report returns the answer to another member's AskReport. May be nil.
	Report func(context.Context) []byte
	// Fatal is told, once, of a failure after which the member can't go on; nil
	// is to log it. The member answers every request with group.ErrStopped
	// from then on, and should be closed.
	Fatal func(error)
	// CacheBytes bounds the block cache, MemTableBytes the memtable, of the
	// state's database.
	CacheBytes    int64
	MemTableBytes uint64
}

// The defaults of Config's bounds of memory.
const (
	DefaultCacheBytes    = 256 << 20
	DefaultMemTableBytes = 8 << 20
)

const (
	defaultTick          = 100 * time.Millisecond
	defaultElectionTicks = 10
	defaultSnapshotCount = 10_000
	defaultCatchUp       = 5000
	// logCacheBytes is small: a log is read only at start and by lagging peers.
	logCacheBytes = 8 << 20
	// logMemTables is how many of the state's memtables one of the log is as large as:
	// the state is flushed, and the log truncated, before the log is flushed, which
	// then has little to write.
	logMemTables = 2
)

func (c *Config) complete() {
	if c.FS == nil {
		c.FS = engine.OSFS()
	}
	if c.Routes == nil {
		c.Routes = route.CoreOnly()
	}
	if c.TickInterval == 0 {
		c.TickInterval = defaultTick
	}
	if c.ElectionTicks == 0 {
		c.ElectionTicks = defaultElectionTicks
	}
	if c.SnapshotCount == 0 {
		c.SnapshotCount = defaultSnapshotCount
	}
	if c.CatchUpEntries == 0 {
		c.CatchUpEntries = defaultCatchUp
	}
	if c.Formats == 0 {
		c.Formats = group.NewestFormats
	}
	if c.MaxMessageBytes == 0 {
		c.MaxMessageBytes = peer.MaxPayloadBytes
	}
	if c.MaxAnswerBytes == 0 {
		c.MaxAnswerBytes = peer.MaxPayloadBytes
	}
	if c.HeldLogBytes == 0 {
		c.HeldLogBytes = defaultHeldLogBytes
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.CacheBytes == 0 {
		c.CacheBytes = DefaultCacheBytes
	}
	if c.MemTableBytes == 0 {
		c.MemTableBytes = DefaultMemTableBytes
	}
}

func (c *Config) electionTimeout() time.Duration {
	return time.Duration(c.ElectionTicks) * c.TickInterval
}

// Member is one running member. All methods may be called concurrently.
type Member struct {
	cfg    Config
	id     Identity
	routes *route.Table
	dir    *DataDir
	logs   logStore
	state  *engine.DB
	// cache is state's.
	cache    *engine.Cache
	writer   *group.LogWriter
	replicas []*replica
	// groups has the ids of replicas.
	groups mvcc.GroupSet
	core   *replica
	space  *keyspace.Space
	// reader is what clients read: space, held, and maybe through something.
	reader evaluate.Reader
	line   *revline.Line
	// forgotten bounds what is logged of events that line has forgotten.
	forgotten throttle.Throttle
	sequencer *sequencer.Sequencer
	leases    leases
	records   records
	cluster   cluster
	peers     *peer.Transport
	points    points

	// archive has the history; it is nil if there is none.
	archive     *history.Store
	checkpoints checkpoints
	scrub       *scrubber
	// deleted is told that there are tombstones to be written.
	deleted chan struct{}
	flushed chan struct{}
	metrics *metrics
	// mirroring says, as core has it applied here, that another cluster is mirrored.
	mirroring atomic.Bool
	// formats is the level of formats that may be written, as core has it applied here.
	formats atomic.Int64
	times   times
	// tokenKeys sign users' tokens.
	tokenKeys    tokenKeys
	longMessages longMessages
	unshown      unshown
	// binding is held by who raises the level that dir is bound to.
	binding     sync.Mutex
	compactions compactions
	// isSequencer says that this member is the sequencer and has begun.
	isSequencer atomic.Bool
	// promised is the newest promise that has come, nil if none has.
	promised atomic.Pointer[revline.Promise]
	// firstPromise is the closed revision of the first promise that has come.
	firstPromise atomic.Int64
	// origin does not change once the member is open.
	origin origin
	// wasSequencer says that this member was the sequencer; published that the cluster
	// knows its name and client URLs.
	wasSequencer, published atomic.Bool
	ready                   chan struct{}
	// readyOnce closes ready.
	readyOnce sync.Once
	// ticks counts the ticks of guideLeads; heard has, for each other member, the
	// tick at which something of it came last.
	ticks atomic.Uint64
	heard sync.Map
	// stills are of the groups' applying, in the order of replicas, and of the closed
	// revision.
	stills []still
	// uncommitted are of what the groups have proposed.
	uncommitted []still
	closedStill still
	pauses      pauses
	hashes      sharedHashes
	// news is closed, and made anew, when a leader or the sequencer may have changed.
	news news

	stop    context.CancelFunc
	stopCtx context.Context
	workers sync.WaitGroup
	// starting is held by who starts a worker, and locked once when stopCtx is done:
	// none is started after that.
	starting sync.RWMutex
	closing  sync.Once
	failure  atomic.Pointer[error]
	// failed is closed when failure is set.
	failed chan struct{}
}

// replica is this member's replica of one group, with what it stands on.
type replica struct {
	*group.Group
	id    mvcc.GroupID
	name  string
	log   *group.Log
	store *mvcc.Store
	// laggards are those for which the log is kept, if this replica leads.
	laggards laggards
	// taking counts the snapshots that are coming.
	taking atomic.Int64
	// acknowledged is the index that the last answer to an append had.
	acknowledged atomic.Uint64
}

// Open opens the member's data, or makes it, and starts its groups. It serves
// from when Ready is closed. A member that joins asks the others first, and a long log
// takes time to read; ctx ends that.
func Open(ctx context.Context, cfg Config) (*Member, error) {
	cfg.complete()
	m := &Member{
		cfg: cfg, flushed: make(chan struct{}, 1), deleted: make(chan struct{}, 1), metrics: newMetrics(cfg.Registerer),
		failed: make(chan struct{}), ready: make(chan struct{}),
	}
	m.cluster.change = make(chan struct{}, 1)
	m.times.began = cfg.Clock.Now()
	m.tokenKeys.renew(m.now())
	m.stopCtx, m.stop = context.WithCancel(context.Background())
	opened := aside(func() error { return m.open(ctx) })
	select {
	case <-opened.done:
	case <-m.failed:
		m.wait(opened, failedLimit)
	case <-ctx.Done():
		m.wait(opened, failedLimit)
	}
	if opened.is() && opened.err == nil {
		return m, nil
	}
	return nil, m.giveUp(ctx, opened)
}

func (m *Member) open(ctx context.Context) error {
	var err error
	if m.dir, m.id, err = bind(ctx, m.cfg); err != nil {
		return err
	}
	if m.routes, err = route.Decode(m.id.Routes); err != nil {
		return err
	}
	if err := m.openDatabases(); err != nil {
		return err
	}
	// Snapshots that were under way when the member stopped come anew.
	if err := mvcc.RemoveIngests(m.cfg.FS, m.dir.StateDir()); err != nil {
		return err
	}
	if err := m.removeCheckpoints(); err != nil {
		return err
	}
	if err := m.openReplicas(); err != nil {
		return err
	}
	if err := m.openHistory(); err != nil {
		return err
	}
	if err := m.forceNewCluster(); err != nil {
		return err
	}
	m.leases.Lessor = lease.New(lease.Config{Clock: m.cfg.Clock, Registerer: m.cfg.Registerer})
	if err := m.leases.load(m.core.store); err != nil {
		return err
	}
	if err := m.lookAtMirror(); err != nil {
		return err
	}
	if err := m.lookAtFormats(); err != nil {
		return err
	}
	if err := m.openLine(); err != nil {
		return err
	}
	if err := m.openPeers(); err != nil {
		return err
	}
	m.writer = group.NewLogWriter(m.logs, m.cfg.Clock, m.metrics.fsync)
	if err := m.startGroups(); err != nil {
		return err
	}
	m.register(m.cfg.Registerer)
	m.startWorkers()
	return nil
}

// openReplicas opens every group's state and log, and makes them if they are new.
func (m *Member) openReplicas() error {
	stores := map[mvcc.GroupID]*mvcc.Store{}
	voters, rows, err := m.founders()
	if err != nil {
		return err
	}
	for _, g := range m.routes.Groups() {
		r := &replica{id: g.ID, name: g.Name}
		if r.store, err = mvcc.Open(m.state, g.ID); err != nil {
			return err
		}
		if r.log, err = group.OpenLog(m.logs, g.ID); err != nil {
			return err
		}
		if g.ID != mvcc.CoreGroup {
			rows = nil
		} else if err := m.loadOrigin(r); err != nil {
			return err
		} else if err := m.checkRestored(r); err != nil {
			return err
		}
		switch {
		case r.log.Bootstrapped():
		case m.id.Joined:
			err = r.log.BeginEmpty()
		default:
			err = group.Bootstrap(r.log, r.store, voters, rows, m.flushState)
		}
		if err != nil {
			return err
		}
		m.compactions.decide(r.store.DeferCompactions())
		stores[g.ID] = r.store
		m.replicas, m.groups = append(m.replicas, r), m.groups.With(g.ID)
	}
	m.core = m.replicas[0]
	m.stills, m.uncommitted = make([]still, len(m.replicas)), make([]still, len(m.replicas))
	m.space = keyspace.New(m.routes, stores)
	m.reader = held{m.space, m}
	if m.cfg.Through != nil {
		m.reader = m.cfg.Through(m.reader)
	}
	return nil
}

// openLine makes the line and the sequencer over the groups' states.
func (m *Member) openLine() error {
	line := revline.Config{
		Sink:     m.cfg.Events,
		Advanced: m.advanced,
		Tell:     m.promise,
		Forgot:   m.forgot,
	}
	for _, r := range m.replicas {
		closed, err := r.store.Closed()
		if err != nil {
			return err
		}
		line.Groups = append(line.Groups, r.id)
		line.Applied = append(line.Applied, r.store.Applied())
		line.Closed = max(line.Closed, closed)
	}
	m.scrub = m.newScrubber()
	m.line = revline.New(line)
	m.compact()
	cfg := m.evaluation()
	cfg.Next, cfg.NextAt = m.line.NextMultiGroup, m.line.TakeMultiGroup
	m.sequencer = sequencer.New(sequencer.Config{
		Line: m.line, Core: m.core.store, MultiGroup: evaluate.NewMultiGroup(m.space, cfg), Logger: m.cfg.Logger,
		Begun: m.begun, Ended: m.ended, Fatal: m.fail, Traced: m.cfg.Traced, Clock: m.cfg.Clock,
	})
	return nil
}

// evaluation is what evaluation needs to know of the member, in whichever group.
func (m *Member) evaluation() evaluate.Config {
	return evaluate.Config{
		Leases: &m.leases, MinTTL: m.minTTL(), Present: m.line.Present, Compacted: m.compactions.decided.Load,
		Mirroring: m.mirroring.Load, Limits: m.limits, Panicked: m.panicked,
		Time: func() int64 { return group.Time(m.Formats(), m.cfg.Clock) },
	}
}

func (m *Member) startGroups() error {
	var groups []*group.Group
	for i, r := range m.replicas {
		cfg := group.Config{
			ID: r.id, Replica: m.id.MemberID, Log: r.log, Writer: m.writer, Store: r.store,
			Line: m.line, Evaluation: m.evaluation(),
			Observer: observer{m, i}, Transport: m,
			Clock: m.cfg.Clock, Tick: m.cfg.TickInterval, ElectionTicks: m.cfg.ElectionTicks,
			Logger: m.cfg.Logger.With("group", r.name), Fatal: m.fail, ApplySeconds: m.metrics,
			Traced: m.cfg.Traced, Formats: m.Formats,
		}
		if r.id == mvcc.CoreGroup {
			cfg.Behind = m.isBehind
		} else {
			cfg.Core = m.core
		}
		var err error
		if r.Group, err = group.Open(cfg); err != nil {
			return err
		}
		groups = append(groups, r.Group)
	}
	if err := m.loadMembers(); err != nil {
		return err
	}
	m.sequencer.Start(groups)
	for _, r := range m.replicas {
		r.Start()
	}
	return nil
}

func (m *Member) startWorkers() {
	// The groups run, so they must be stopped, also if the member has failed meanwhile:
	// not by run.
	m.workers.Go(func() {
		<-m.stopCtx.Done()
		m.sequencer.End()
		for _, r := range m.replicas {
			r.Stop()
		}
		m.sequencer.End() // one that has begun meanwhile
		m.endAnswers()
	})
	if m.peers != nil {
		m.run(m.servePeers)
		if m.id.Joined {
			m.run(m.meet)
		}
	}
	m.run(m.publish)
	m.run(m.scrub.run)
	m.workers.Go(func() { fitCache(m.stopCtx, m.cache, m.cfg.MemTableBytes, m.Bytes) })
	if m.archive != nil {
		m.run(m.archive.Run)
	}
	m.run(m.writeTombstones)
	m.run(m.truncateLogs)
	m.run(m.expireLeases)
	m.run(m.guideLeads)
	m.run(m.followCore)
	m.run(m.raiseFormats)
	m.run(m.renewTokenKeys)
}

// limits is evaluate.Config's Limits.
func (m *Member) limits() evaluate.Limits {
	l := group.Limits(m.Formats())
	if l.Listed > 0 && m.cfg.MaxListed > 0 {
		l.Listed = m.cfg.MaxListed
	}
	return l
}

// advanced is told that the closed revision has grown.
func (m *Member) advanced() {
	m.compact()
	m.maybeReady()
	m.showAnswers()
}

// forgot is told that events came faster than the groups have closed them.
func (m *Member) forgot() {
	if skipped, ok := m.forgotten.Allow(m.cfg.Clock.Now()); ok {
		m.cfg.Logger.Warn("too many events wait for a group that is behind: watches will read them from the store",
			"suppressed", skipped)
	}
}

// maybeReady says that the member can serve, once it has been the sequencer, or has what was
// closed when it first heard of the sequencer, and the cluster knows where it is.
func (m *Member) maybeReady() {
	first := m.firstPromise.Load()
	current := m.wasSequencer.Load() || first > 0 && m.line.Closed() >= first
	if current && m.published.Load() {
		m.readyOnce.Do(func() { close(m.ready) })
	}
}

func (m *Member) minTTL() int64 { return lease.MinTTL(m.cfg.TickInterval, m.cfg.ElectionTicks) }

func (m *Member) panicked(op evaluate.Op, cause any, stack []byte) {
	m.cfg.Logger.Error("evaluation of a request panicked, the request had no effect",
		"request", fmt.Sprintf("%T", op), "cause", cause, "stack", string(stack))
}

func (m *Member) openDatabases() error {
	logs, err := m.openLogs()
	if err != nil {
		return err
	}
	m.logs = logs
	m.cache = engine.NewCache(m.cfg.CacheBytes)
	defer m.cache.Unref()
	m.state, err = engine.Open(engine.Config{
		Dir: m.dir.StateDir(), FS: m.cfg.FS,
		Cache: m.cache, MemTableBytes: m.cfg.MemTableBytes,
		Logger: m.cfg.Logger, Fatal: m.fail, Stalls: &m.metrics.stateStalls, Clock: m.cfg.Clock,
		Flushed: func() {
			select {
			case m.flushed <- struct{}{}:
			default:
			}
		},
	})
	return err
}

// run starts a worker that ends with the member.
func (m *Member) run(work func(context.Context)) {
	m.starting.RLock()
	defer m.starting.RUnlock()
	if m.stopCtx.Err() != nil {
		return
	}
	m.workers.Add(1)
	go func() {
		defer m.workers.Done()
		work(m.stopCtx)
	}()
}

// fail stops the member's work after a failure that it can't go on from.
func (m *Member) fail(err error) {
	if !m.failure.CompareAndSwap(nil, &err) {
		return
	}
	close(m.failed)
	if errors.Is(err, ErrRemoved) {
		m.cfg.Logger.Warn("this member was removed from the cluster and stops; its data directory is of no more use", "data_dir", m.cfg.Dir)
	} else {
		m.cfg.Logger.Error("the member can not go on and stops; what was acknowledged is safe", "error", err)
	}
	m.stop()
	if m.cfg.Fatal != nil {
		m.cfg.Fatal(err)
	}
}

// Err returns what the member has failed of, nil if it has not.
func (m *Member) Err() error {
	if err := m.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Ready is closed when the member has first known of a sequencer that serves, and
// the cluster knows its name and client URLs.
func (m *Member) Ready() <-chan struct{} { return m.ready }
