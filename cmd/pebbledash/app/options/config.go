package options

import (
	"log/slog"
	"net/netip"
	"net/url"
	"slices"
	"time"

	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// CompletedConfig holds every setting of the server, resolved and checked. Only [CompletedOptions.Config] creates a
// CompletedConfig.
type CompletedConfig struct {
	// Name is the member's name, which is unique in its cluster.
	Name    string
	DataDir string
	// WALDir is the directory of the raft log, or "".
	WALDir string

	ListenPeerURLs    []url.URL
	AdvertisePeerURLs []url.URL
	// PeerLocalAddr is the source address of connections to other members. If it is the zero value, the system chooses
	// the address.
	PeerLocalAddr netip.Addr
	// PeerTLS secures connections to and from other members. Its file names are filled in at startup if PeerAutoTLS is
	// set.
	PeerTLS     serving.TLSConfig
	PeerAutoTLS bool
	// InitialCluster lists all members as "name=url,name=url", sorted by name. The list is empty while discovery is
	// still looking for the members.
	InitialCluster string
	// InitialClusterIsDefault is set if no flag names the members. InitialCluster then contains only this member.
	InitialClusterIsDefault bool
	// InitialName is this member's name in InitialCluster, if it differs from Name.
	InitialName         string
	Discovery           DiscoveryConfig
	InitialClusterToken string
	// NewCluster is set if the member should start a new cluster instead of joining one. It matters only if the member
	// has no data.
	NewCluster bool
	// JoinURLs is --join. If it is set, NewCluster is not, and InitialCluster contains only this member.
	JoinURLs []url.URL
	// HeartbeatInterval is the length of a raft tick.
	HeartbeatInterval time.Duration
	// ElectionTimeout is at least five heartbeat intervals.
	ElectionTimeout time.Duration
	// ForceNewCluster removes all other members, to recover a cluster that has lost its quorum.
	ForceNewCluster bool
	// AutoJoin lets members without data add themselves to the cluster.
	AutoJoin bool
	// StrictReconfigCheck refuses membership changes that would cause a loss of quorum.
	StrictReconfigCheck bool
	// MaxLearners is the maximum number of non-voting members.
	MaxLearners int

	// ResourceGroups is the value of --resource-groups.
	ResourceGroups string
	// PlaneQuotas holds the quotas of control planes.
	PlaneQuotas controlplanes.Quotas
	// EtcdPrefix is the value of --etcd-prefix.
	EtcdPrefix string
	// Routes assigns keys to raft groups in a new cluster. An existing member reads the routes from its data directory.
	Routes *route.Table
	// GroupListenClientURLs is sorted. Every group that it names exists in Routes.
	GroupListenClientURLs GroupURLs
	// SpreadLeaders distributes the groups' leaders over the members. If it is false, the leader of the core group
	// leads all groups.
	SpreadLeaders bool

	// ListenClientURLs has the URLs of both --listen-client-urls and --listen-client-http-urls.
	ListenClientURLs []url.URL
	// ListenClientHTTPURLs has those of them that serve only HTTP. If there are any, the others serve only gRPC.
	ListenClientHTTPURLs []url.URL

	AdvertiseClientURLs []url.URL
	ListenMetricsURLs   []url.URL
	ListenOperatorsURLs []url.URL
	OperatorsKubeconfig string
	// AuditWebhookAllowedCN lists the common names of the client certificates that may send audit events.
	AuditWebhookAllowedCN []string
	Console               bool
	EnablePprof           bool
	// ExtensiveMetrics adds histograms of call latencies.
	ExtensiveMetrics bool
	// TLS secures client connections. With AutoTLS, the paths of the certificate and key are filled in at startup.
	TLS     serving.TLSConfig
	AutoTLS bool
	// SelfSignedYears is the lifetime of self-signed certificates.
	SelfSignedYears int

	// MaxRequestBytes limits the size of a client request.
	MaxRequestBytes int
	// MaxTxnOps is the maximum number of operations in each branch of a transaction.
	MaxTxnOps int
	// MaxConcurrentStreams limits the number of concurrent streams on one connection.
	MaxConcurrentStreams uint32
	KeepAlive            KeepAliveConfig
	// WatchProgressNotifyInterval is the interval of progress notifications on idle watches.
	WatchProgressNotifyInterval time.Duration

	// EnableGRPCGateway serves the API as JSON.
	EnableGRPCGateway bool
	// CORS lists the origins that may use the API from a browser. "*" allows all.
	CORS []string
	// HostWhitelist lists the host names that are accepted in HTTP requests without TLS. An empty list allows all.
	HostWhitelist []string

	// MaxRequestsInflight and MaxMutatingRequestsInflight limit the number of concurrent reads and writes. 0 means no
	// limit.
	MaxRequestsInflight         int
	MaxMutatingRequestsInflight int
	// NoWritePacing is set by --write-pacing=false.
	NoWritePacing bool
	// DiskLimits and WALDiskLimits are those of --data-dir and --wal-dir.
	DiskLimits, WALDiskLimits headroom.Limits
	// ResourceMaxInflight limits the concurrent requests for individual resources, in addition to the overall limits.
	ResourceMaxInflight route.ResourceSettings

	// WatchCache enables the watch cache, which keeps the events and objects of resources in memory.
	WatchCache bool
	// WatchCacheSize is the number of events that the cache keeps per resource.
	WatchCacheSize int
	// WatchCacheSizes overrides WatchCacheSize for individual resources.
	WatchCacheSizes route.ResourceSettings
	// WatchCacheBytes limits the total size of the cache.
	WatchCacheBytes int64
	// History configures which versions are kept after compactions; nil keeps none. The caller must set History.Prefix
	// before opening the member.
	History *member.HistoryConfig

	// CacheBytes limits the size of Pebble's block cache. MemTableBytes limits the size of a Pebble memtable.
	CacheBytes    int64
	MemTableBytes uint64

	// QuotaBytes limits the total size of all versions of all keys. 0 selects the default, and a negative value
	// disables the limit.
	QuotaBytes int64
	// GroupQuotaBytes holds the quotas of individual groups.
	GroupQuotaBytes map[string]int64

	// Automatic compaction retains either a period (CompactionPeriod) or a number of revisions (CompactionRevisions).
	// It is disabled if both are 0.
	CompactionPeriod    time.Duration
	CompactionRevisions int64

	// InitialCorruptCheck makes the member compare its data with the other members before serving.
	InitialCorruptCheck bool
	// AutoRepair lets a member with damaged or lost data copy it from the others.
	AutoRepair bool
	// HoldFormat keeps the format and the layout of the data directory, so that an upgrade can be taken back.
	HoldFormat bool
	// FileCheckInterval is how often a member reads all its files. 0 means never.
	FileCheckInterval time.Duration
	// CorruptCheckTime is how often the leader compares the data of all members. 0 means never.
	CorruptCheckTime time.Duration
	// CompactHashCheckTime is like CorruptCheckTime, but the check runs only after a new compaction.
	CompactHashCheckTime time.Duration

	// SlowRequest is the threshold for logging a call as slow. 0 selects the default.
	SlowRequest time.Duration

	// SnapshotCount is the number of entries that a raft group applies before its log is truncated.
	SnapshotCount uint64
	// CatchUpEntries is the number of entries that each log retains for lagging members.
	CatchUpEntries uint64

	// AuthToken selects the type of authentication token.
	AuthToken string
	// AuthTokenTTL is how long an unused simple token stays valid.
	AuthTokenTTL time.Duration
	// BcryptCost is the cost of hashing a password.
	BcryptCost int
	// If ClientCertAuth is set, the common name in a client's certificate is used as the client's user name.
	ClientCertAuth bool

	// Mirror is set by "pebbledash mirror". The caller must set its Clock and Logger.
	Mirror *migrate.MirrorConfig
	// MirrorClientFlags are the flags with which a command on a mirror's machine reaches it.
	MirrorClientFlags []string
	// MirrorKubeconfig is the kubeconfig file of the mirrored cluster on that machine, if it is known.
	MirrorKubeconfig string

	Tracing TracingConfig
	Log     LogConfig

	// Flags holds all of the server's flags and their parsed values.
	Flags cliflag.NamedFlagSets

	// Warnings holds messages that the server logs at startup. For example, a warning names a flag that has no effect.
	Warnings []string
}

// KeepAliveConfig configures gRPC's detection of dead connections.
type KeepAliveConfig struct {
	// MinTime is the shortest allowed interval between a client's pings. A client may ping even if it has no open
	// stream.
	MinTime time.Duration
	// Interval is the idle time after which the server pings a client.
	Interval time.Duration
	// Timeout is how long the server waits for the answer to its ping.
	Timeout time.Duration
}

// TracingConfig configures tracing, either through ConfigFile or through the other fields. The zero value disables
// tracing.
type TracingConfig struct {
	// ConfigFile names a file with a TracingConfiguration, in kube-apiserver's format.
	ConfigFile string

	Address, ServiceName, InstanceID string
	// TracesPerMillion is how many requests in a million are traced by default. Clients can ask for additional traces.
	TracesPerMillion int32
}

// LogConfig configures the level, format and outputs of the log.
type LogConfig struct {
	Level slog.Level
	// JSON is set if the log is written as JSON objects instead of human-readable lines.
	JSON bool
	// Outputs lists the log's destinations, and is never empty. Each is "stderr", "stdout", a file path or
	// LogOutputJournal. The journal cannot be combined with other outputs.
	Outputs []string
	// Rotation is nil if files are not rotated.
	Rotation *LogRotation
}

// LogRotation configures the rotation of log files. Its JSON format is etcd's.
type LogRotation struct {
	// MaxMegabytes is the size at which a file is rotated. 0 selects the default of 100.
	MaxMegabytes int `json:"maxsize"`
	// MaxDays and MaxBackups limit the age and the number of rotated files. 0 means no limit.
	MaxDays    int `json:"maxage"`
	MaxBackups int `json:"maxbackups"`
	// If LocalTime is set, the names of rotated files use local time instead of UTC.
	LocalTime bool `json:"localtime"`
	Compress  bool `json:"compress"`
}

// ElectionTicks returns the election timeout in heartbeat intervals, rounded down as in etcd.
func (c *CompletedConfig) ElectionTicks() int {
	return int(c.ElectionTimeout / c.HeartbeatInterval)
}

// IsHTTPOnly reports whether u is in --listen-client-http-urls.
func (c *CompletedConfig) IsHTTPOnly(u url.URL) bool {
	return slices.Contains(c.ListenClientHTTPURLs, u)
}

// ClientsNeedCert reports whether every URL in --listen-client-urls asks for a certificate.
func (c *CompletedConfig) ClientsNeedCert() bool {
	isOpen := func(u url.URL) bool { return !Secure(u) && !c.IsHTTPOnly(u) }
	return c.TLS.TrustedCAFile != "" && !slices.ContainsFunc(c.ListenClientURLs, isOpen)
}

// HasPrefixFlag reports whether the user has set --etcd-prefix.
func (c *CompletedConfig) HasPrefixFlag() bool {
	return c.EtcdPrefix != route.DefaultEtcdPrefix || c.isSet("etcd-prefix")
}

// HasWatchCacheSizeFlag reports whether the user has set --default-watch-cache-size.
func (c *CompletedConfig) HasWatchCacheSizeFlag() bool {
	return c.WatchCacheSize != defaultWatchCacheSize || c.isSet("default-watch-cache-size")
}

// MaxRunningWrites returns the limit on the writes that run in each raft group, or 0. There is none by default, because
// it also limits the writes that share a slow disk's sync.
func (c *CompletedConfig) MaxRunningWrites() int {
	if c.MaxMutatingRequestsInflight == admission.DefaultMaxMutatingInflight && !c.isSet("max-mutating-requests-inflight") {
		return 0
	}
	return c.MaxMutatingRequestsInflight
}

func (c *CompletedConfig) isSet(flag string) bool {
	for _, fs := range c.Flags.FlagSets {
		if fs.Changed(flag) {
			return true
		}
	}
	return false
}
