package member

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/headroom"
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
// A Member consists of parts, each with its own state and locks. Only Member refers to all of them. Open builds each part
// once, from earlier ones (open.go, parts.go). After a failed Open, the later ones are nil.
type Member struct {
	cfg     Config
	env     *node.Env
	metrics *metrics
	// revertCheck is nil until SetRevertCheck is called.
	revertCheck atomic.Pointer[func(context.Context) error]

	// The data, and the connections to the other members.
	dir      *DataDir
	logs     *logstore.Logs
	state    *statedb.State
	replicas *replica.Set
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
	roster    *membership.Roster
	reconfig  *membership.Reconfig
	formats   *formats.Tracker
	raiser    *formats.Raiser
	publisher *publisher
	placer    *leadership.Placer
	handover  *leadership.Handover
	transport *replication.Transport
	promises  *link.Promises
	debts     *debtReporter
	disks     headroom.Collector
	clocks    *tokenkeys.Clocks
	tokenKeys *tokenkeys.Ring

	// The following parts handle old versions and backups.
	compactions *compaction.Queue
	scrubber    *compaction.Scrubber
	tombstones  *compaction.TombstoneWriter
	truncator   *replication.Truncator
	sightings   *records.Sightings
	history     *retention.History
	purger      *retention.Purger
	backups     *export.Backups

	// The parts that monitor the member.
	readiness *readiness
	health    *health.Monitor
	pauses    *leadership.PauseDetector
	hasher    *checksum.Hasher
	comparer  *checksum.Comparer

	// The parts that deal with damaged and lost data.
	repairFile *guard.RepairFile
	gate       *guard.Gate
	fileCheck  *guard.FileCheck
	recovery   *guard.Recovery
	permits    *membership.Permits
	raise      *revisionRaise
	// concerns holds what is wrong with the directories.
	concerns []Concern
	// joinConcern is nil unless --join is known to name another cluster.
	joinConcern atomic.Pointer[Concern]

	// completed holds, for each replica, the ID of the last multi-group change that it applied before the current epoch.
	completed []atomic.Uint64
	// dropWarnings throttles the warning that watch events were dropped from memory.
	dropWarnings throttle.Throttle
	// mayRestart is set if a new process may follow a failure at once. Invariant: repairFile then exists.
	mayRestart atomic.Bool
	closeOnce  sync.Once
}

// newMember begins the lifetime of a member that has no parts yet.
func newMember(cfg Config) *Member {
	cfg.complete()
	env := node.New(node.Config{
		Clock: cfg.Clock, Logger: cfg.Logger, TickInterval: cfg.TickInterval, ElectionTicks: cfg.ElectionTicks,
		DirPath: cfg.Dir, Traced: cfg.Traced, Fatal: cfg.Fatal,
	})
	return &Member{cfg: cfg, env: env, metrics: newMetrics(cfg.Registerer)}
}
