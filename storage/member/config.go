package member

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures a Member. Zero values are usable unless noted.
type Config struct {
	// Dir is the directory of the member's files; see [FilesDir].
	Dir string
	// DataDir is --data-dir. If it is set, Open chooses Dir, and looks after the layout. One of the two is required.
	DataDir string
	// Exchange finishes an exchange of files with etcd. Convert converts DataDir from or to etcd's. Both may be nil.
	Exchange, Convert func(context.Context) error
	// WALDir is the directory of the raft log. If it is empty, or if Dir holds a log, the log is in Dir.
	WALDir string
	// FS is the file system. If it is nil, the operating system's file system is used.
	FS engine.FS
	// Name, PeerURLs, ClientURLs, InitialCluster and ClusterToken correspond to etcd's flags.
	Name           string
	PeerURLs       []string
	ClientURLs     []string
	InitialCluster string
	ClusterToken   string
	// InitialClusterIsDefault is set if InitialCluster has its default value, which names only this member.
	InitialClusterIsDefault bool
	// InitialName is this member's name in InitialCluster. It defaults to Name.
	InitialName string
	// UsesDiscovery is set if InitialCluster and ClusterToken are known only at the first start.
	UsesDiscovery bool
	// Join makes a new member join an existing cluster.
	Join bool
	// JoinURLs holds peer URLs of a running cluster, in which a member without data asks for a place. It implies Join.
	JoinURLs []string
	// CheckJoiner returns an error if a caller at the peer port must not add itself. If it is nil, all may. It is called
	// when the member's records are recent.
	CheckJoiner func(*Member) error
	// QuotaBytes is --quota-backend-bytes. The member only publishes it; see [Member.QuotaBytes].
	QuotaBytes int64
	// AutoJoin lets a member without data add itself to its cluster. It needs Join and AutoRepair, and AutoJoin at the
	// sequencer.
	AutoJoin bool
	// ForceNewCluster makes an existing member the only member of its cluster, after a permanent loss of quorum.
	// Writes that reached only the other members are lost.
	ForceNewCluster bool
	// AutoRepair allows the member's data to be replaced with that of its peers.
	AutoRepair bool
	// OnRepair receives the progress of a repair, which Open carries out only if this is set.
	OnRepair func(RepairStatus)
	// FileCheckInterval is how often all files are read in the background. 0 means never.
	FileCheckInterval time.Duration
	// FoundingDelay is how long the only member of a new cluster waits before it serves. If it was emptied, the members
	// of its old cluster can tell it so meanwhile.
	FoundingDelay time.Duration
	// HoldLeases keeps leases from expiring until Member.ReleaseLeases is called. Use it when clients cannot renew
	// their leases yet.
	HoldLeases bool
	// Routes assigns keys to groups, and must be the same on all members. If it is nil, core owns all keys.
	Routes *route.Table
	// RoutesWith returns Routes with another prefix, as text. If it is set, a member that joins takes its cluster's
	// prefix. Open then returns ErrRestart until Routes has that prefix.
	RoutesWith func(prefix string) string
	// AcceptsRoutes reports whether the flags also describe the given routes. If so, a member that joins takes them from
	// its cluster, and Open returns ErrRestart until Routes equals them. It may be nil.
	AcceptsRoutes func(*route.Table) bool
	// Planes is the set to which Open adds the control planes in the store. It may be nil.
	Planes *route.Planes
	// PeerListeners accept connections from other members. If there are no listeners, this member runs alone.
	PeerListeners []net.Listener
	// PeerTLS returns the configuration for a connection to another member.
	PeerTLS func() *tls.Config
	// BeforeServing, if set, is called once the member has opened its data, and before it serves other members. It may call
	// [Member.Records], also later.
	BeforeServing func(*Member)
	// PeerTLSOnly reports whether all PeerListeners use TLS.
	PeerTLSOnly bool
	// PeerLocalAddr is the source address of connections to other members. If it is zero, the system chooses one.
	PeerLocalAddr netip.Addr
	// PeerResolver looks up the names of other members. By default the member has its own.
	PeerResolver *lookup.Resolver
	// PeerConnect, if set, opens the connections to other members. Simulations set it.
	PeerConnect func(ctx context.Context, network, address string) (net.Conn, error)
	// SpreadLeaders distributes the leadership of the groups over the members.
	SpreadLeaders bool
	// NoPacing lets each group evaluate requests as fast as it can log them, whatever that costs the other groups.
	NoPacing bool
	// DiskLimits and WALDiskLimits hold what is known about the disks of Dir and WALDir. They need pacing.
	DiskLimits, WALDiskLimits headroom.Limits
	// MaxRunningWrites, if not 0, limits the writes of each group that are evaluated but not yet applied.
	MaxRunningWrites int
	// LaxReconfig allows a membership change without checking that the cluster will still have a quorum.
	LaxReconfig bool
	// MaxLearners bounds the number of learners.
	MaxLearners int
	// SnapshotCount is etcd's --snapshot-count: a group's log is truncated after at most this many applied
	// entries. It defaults to 10,000.
	SnapshotCount uint64
	// CatchUpEntries is etcd's --snapshot-catchup-entries: each log keeps this many entries, so that slow
	// members need no snapshot. It defaults to 5,000.
	CatchUpEntries uint64
	// HeldLogBytes bounds the log that a group retains for replicas that are catching up after a snapshot. It defaults
	// to 1 GiB.
	HeldLogBytes int64
	// Version is the program's version. A new data directory records it.
	Version string
	// TickInterval is the duration of a raft tick, which etcd calls the heartbeat interval.
	TickInterval time.Duration
	// ElectionTicks is the election timeout in ticks.
	ElectionTicks int
	Clock         clock.Clock
	// Logger must not block for long, because elections wait for it.
	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// History configures the history. If it is nil, any existing history is deleted.
	History *HistoryConfig
	// Traced is set if the contexts of requests may carry a tracing.Request.
	Traced bool
	// MaxMessageBytes is the size above which a raft message is sent on a separate connection. It defaults to
	// peer.MaxPayloadBytes.
	MaxMessageBytes int
	// MaxAnswerBytes bounds the answer to a forwarded request. It defaults to peer.MaxPayloadBytes.
	MaxAnswerBytes int
	// MaxListedKeys is the number of keys above which a deletion is logged as a bulk delete. [group.Limits] supplies
	// the default.
	MaxListedKeys int
	// Formats is the newest format level that this member can read. It defaults to group.NewestFormats.
	Formats group.Formats
	// HoldFormat keeps the cluster from raising the format level above that of this member's data directory.
	HoldFormat bool
	// Events receives the watch events of all groups, in revision order. May be nil.
	Events revline.Sink
	// WrapReader, if set, wraps the Reader that serves client reads, so that the caller can add a cache. The wrapper
	// must give the same results as the original Reader.
	WrapReader func(evaluate.Reader) evaluate.Reader
	// RecordsChanged is called after a table of cluster data, such as users or alarms, has changed. It runs while the
	// log is being applied, so it must not wait for a request to this member. May be nil.
	RecordsChanged func(table string)
	// ProgressWanted handles another member's [Member.RequestProgress]. It must not block, and must not retain the key.
	// May be nil.
	ProgressWanted func(key []byte, revision int64)
	// Report returns this member's encoded health report when another member calls [Member.AskReport]. May be nil.
	Report func(context.Context) []byte
	// Fatal is called once, after a failure that stops the member. The member should then be closed. May be nil.
	Fatal func(error)
	// CacheBytes bounds the state's block cache. MemTableBytes bounds the state's memtable.
	CacheBytes    int64
	MemTableBytes uint64
	// MemoryBytes is the memory of the whole member, or 0. Less than 1 GiB lowers the bounds of entries and events in memory.
	MemoryBytes int64
}

// Defaults of the memory bounds in Config.
const (
	DefaultCacheBytes    = 256 << 20
	DefaultMemTableBytes = 8 << 20
)

const (
	defaultTick          = 100 * time.Millisecond
	defaultElectionTicks = 10
	defaultSnapshotCount = 10_000
	defaultCatchUp       = 5000
	// defaultHeldLogBytes is enough for about ten minutes of a busy cluster's writes.
	defaultHeldLogBytes = 1 << 30
)

func (c *Config) complete() {
	if c.FS == nil {
		c.FS = engine.OSFS()
	}
	if c.Routes == nil {
		c.Routes = route.CoreOnly()
	}
	c.TickInterval = cmp.Or(c.TickInterval, defaultTick)
	c.ElectionTicks = cmp.Or(c.ElectionTicks, defaultElectionTicks)
	c.SnapshotCount = cmp.Or(c.SnapshotCount, defaultSnapshotCount)
	c.CatchUpEntries = cmp.Or(c.CatchUpEntries, defaultCatchUp)
	c.Formats = cmp.Or(c.Formats, group.NewestFormats)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, peer.MaxPayloadBytes)
	c.MaxAnswerBytes = cmp.Or(c.MaxAnswerBytes, peer.MaxPayloadBytes)
	c.HeldLogBytes = cmp.Or(c.HeldLogBytes, defaultHeldLogBytes)
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.PeerResolver == nil {
		c.PeerResolver = lookup.New(lookup.Config{Clock: c.Clock, Logger: c.Logger})
	}
	c.CacheBytes = cmp.Or(c.CacheBytes, DefaultCacheBytes)
	c.MemTableBytes = cmp.Or(c.MemTableBytes, DefaultMemTableBytes)
}

// memoryShare returns a part of the memory, between 1 MiB and maxBytes. It returns 0 if the memory is unknown.
func (c *Config) memoryShare(divisor, maxBytes int64) int {
	if c.MemoryBytes == 0 {
		return 0
	}
	return int(min(max(c.MemoryBytes/divisor, 1<<20), maxBytes))
}

func (c *Config) electionTimeout() time.Duration {
	return time.Duration(c.ElectionTicks) * c.TickInterval
}

func (c *Config) dialConfig() peer.DialConfig {
	return peer.DialConfig{TLS: c.PeerTLS, Addr: c.PeerLocalAddr, Timeout: c.dialTimeout(), Resolver: c.PeerResolver, Connect: c.PeerConnect}
}

// dialTimeout limits the time to connect to another member. As in etcd, it grows with the election timeout.
func (c *Config) dialTimeout() time.Duration {
	return time.Second + max(c.electionTimeout(), time.Second)
}

func (c *Config) client() peerapi.Client {
	return peerapi.Client{Dial: c.dialConfig(), Formats: c.Formats}
}

func (c *Config) dataDirConfig() DataDirConfig {
	return DataDirConfig{Dir: c.Dir, DataDir: c.DataDir, WALDir: c.WALDir, FS: c.FS, Logger: c.Logger, Formats: c.Formats}
}

// takesQuota reports whether the member takes its cluster's quota.
func (c *Config) takesQuota() bool { return c.QuotaBytes == 0 && len(c.JoinURLs) > 0 }

// quota returns the quota of the member with the given ID, in a cluster of these members.
func (c *Config) quota(members []identity.Info, id uint64) identity.Quota {
	if c.takesQuota() {
		return identity.TakeQuota(members, id)
	}
	return identity.Quota{Bytes: c.QuotaBytes}
}

func (c *Config) claim() *identity.Claim {
	claim := identity.NewClaim(cmp.Or(c.InitialName, c.Name), c.PeerURLs, c.InitialCluster, c.ClusterToken)
	claim.Name = c.Name
	claim.Join = c.Join || len(c.JoinURLs) > 0
	claim.JoinURLs = c.JoinURLs
	if c.UsesDiscovery {
		claim.Token = ""
	}
	return &claim
}
