package member

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
)

// Member is one running member. All methods may be called concurrently.
//
// A Member consists of parts, such as readPath and membership, each with its own state and locks. Only Member refers to
// all of them.
type Member struct {
	*env
	backend *backend
	network *network
	seq     *sequencerLink

	// The parts that serve requests.
	reads        *readPath
	writes       *writePath
	records      *records
	leases       *leases
	leaseKeeper  *leaseKeeper
	restrictions *restrictions

	// The parts that manage the cluster.
	membership *membership
	reconfig   *reconfig
	formats    *formats
	publisher  *publisher
	placer     *leaderPlacer
	handover   *handover
	transport  *raftTransport
	promises   *promises
	clocks     *clocks
	tokenKeys  *tokenKeys

	// The following parts handle old versions and backups.
	compactions *compactions
	scrubber    *scrubber
	tombstones  *tombstoneWriter
	truncator   *truncator
	history     *keyHistory
	purger      *purger
	backups     *backups

	// The parts that monitor the member.
	readiness *readiness
	health    *health
	pauses    *pauseDetector
	hasher    *hasher
	comparer  *comparer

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
// that [sequencerLink] and the guards call back into Member.
func newMember(cfg Config) *Member {
	cfg.complete()
	e := &env{cfg: cfg, metrics: newMetrics(cfg.Registerer), began: cfg.Clock.Now(), failed: make(chan struct{})}
	e.stopCtx, e.stop = context.WithCancel(context.Background())
	m := &Member{env: e}
	m.backend = &backend{env: e, flushed: make(chan struct{}, 1)}
	m.network = &network{env: e, backend: m.backend, connectedAt: map[uint64]time.Time{}}
	m.seq = &sequencerLink{env: e, backend: m.backend, network: m.network, serve: handler{m}.serveAsSequencer}
	m.membership = &membership{env: e, backend: m.backend, network: m.network}
	m.readiness = &readiness{env: e, backend: m.backend, ready: make(chan struct{})}
	m.newGuards()
	m.promises = &promises{env: e, backend: m.backend, network: m.network}
	m.health = &health{env: e, backend: m.backend, promises: m.promises}
	m.pauses = &pauseDetector{env: e, backend: m.backend, seq: m.seq}
	m.compactions = &compactions{env: e, backend: m.backend, scrubDue: make(chan struct{}, 1)}
	m.records = &records{env: e, backend: m.backend, seq: m.seq}
	m.leases = &leases{env: e, backend: m.backend}
	m.restrictions = &restrictions{env: e, records: m.records, leases: m.leases}
	m.reads = &readPath{
		env: e, backend: m.backend, network: m.network, seq: m.seq, readiness: m.readiness, health: m.health,
		compactions: m.compactions,
	}
	m.writes = &writePath{
		env: e, backend: m.backend, network: m.network, seq: m.seq, pauses: m.pauses, compactions: m.compactions,
		records: m.records, leases: m.leases, restrictions: m.restrictions, reads: m.reads,
	}
	m.leaseKeeper = &leaseKeeper{env: e, backend: m.backend, seq: m.seq, leases: m.leases, writes: m.writes}
	m.handover = &handover{env: e, backend: m.backend, network: m.network, seq: m.seq}
	m.placer = &leaderPlacer{
		env: e, backend: m.backend, network: m.network, seq: m.seq, promises: m.promises, health: m.health,
		pauses: m.pauses, handover: m.handover,
	}
	m.reconfig = &reconfig{
		env: e, backend: m.backend, network: m.network, seq: m.seq, membership: m.membership, handover: m.handover,
		changeSem: make(chan struct{}, 1),
	}
	m.formats = &formats{
		env: e, backend: m.backend, network: m.network, seq: m.seq, membership: m.membership, records: m.records,
		writes: m.writes, reconfig: m.reconfig,
	}
	m.publisher = &publisher{
		env: e, backend: m.backend, seq: m.seq, membership: m.membership, gate: m.gate,
		readiness: m.readiness, reads: m.reads, reconfig: m.reconfig, formats: m.formats, recovery: m.recovery,
	}
	m.transport = &raftTransport{env: e, backend: m.backend, network: m.network, seq: m.seq, records: m.records}
	m.truncator = &truncator{env: e, backend: m.backend, network: m.network}
	m.tombstones = &tombstoneWriter{env: e, backend: m.backend, due: make(chan struct{}, 1)}
	m.history = &keyHistory{env: e, backend: m.backend, reads: m.reads, records: m.records}
	m.scrubber = &scrubber{env: e, backend: m.backend, compactions: m.compactions, history: m.history}
	m.purger = &purger{env: e, backend: m.backend, records: m.records, scrubber: m.scrubber, history: m.history}
	m.hasher = &hasher{
		env: e, backend: m.backend, readiness: m.readiness, compactions: m.compactions, scrubber: m.scrubber,
	}
	m.comparer = &comparer{
		env: e, backend: m.backend, network: m.network, membership: m.membership, reads: m.reads, hasher: m.hasher,
	}
	m.backups = &backups{env: e, backend: m.backend, network: m.network, membership: m.membership, reads: m.reads, leases: m.leases}
	m.clocks = &clocks{env: e, network: m.network, offsets: map[uint64]time.Duration{}}
	m.tokenKeys = &tokenKeys{env: e, network: m.network, membership: m.membership, clocks: m.clocks}
	return m
}
