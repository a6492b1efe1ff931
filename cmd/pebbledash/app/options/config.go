package options

import (
	"log/slog"
	"net/netip"
	"net/url"
	"time"

	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// CompletedConfig holds every setting of the server, resolved and checked.
// Only [CompletedOptions.Config] makes one.
type CompletedConfig struct {
	// Name is the member's name, which is unique in its cluster.
	Name    string
	DataDir string

	ListenPeerURLs    []url.URL
	AdvertisePeerURLs []url.URL
	// PeerLocalAddr is the source address of connections to other members, or zero.
	PeerLocalAddr netip.Addr
	// PeerTLS is for serving other members and for connecting to them. With PeerAutoTLS the file names are filled
	// in at startup.
	PeerTLS     serving.TLSConfig
	PeerAutoTLS bool
	// InitialCluster lists all members as "name=url,name=url", sorted by name. With Discovery it is
	// empty until the members are found.
	InitialCluster string
	// PresumedCluster is set if no flag names the members. InitialCluster then contains only this member.
	PresumedCluster bool
	// InitialName is this member's name in InitialCluster, if it differs from Name.
	InitialName         string
	Discovery           DiscoveryConfig
	InitialClusterToken string
	// NewCluster is false if the member joins an existing cluster. It is ignored once the data
	// directory holds a member.
	NewCluster bool
	// HeartbeatInterval is the length of a raft tick.
	HeartbeatInterval time.Duration
	// ElectionTimeout is at least five heartbeat intervals.
	ElectionTimeout time.Duration
	// ForceNewCluster makes this member the only one of a cluster that has lost its quorum.
	ForceNewCluster bool
	// StrictReconfigCheck refuses membership changes that would cause a loss of quorum.
	StrictReconfigCheck bool
	// MaxLearners is the maximum number of non-voting members.
	MaxLearners int

	// ResourceGroups and EtcdPrefix are the flags' values, and Routes is their parsed form. They
	// apply to a new cluster. An existing member has its routes in its data directory.
	ResourceGroups string
	EtcdPrefix     string
	Routes         *route.Table
	// GroupListenClientURLs are sorted. Every group is in Routes.
	GroupListenClientURLs []GroupURL
	// SpreadLeaders distributes the groups' leaders over the members. Otherwise core's leader leads
	// all groups.
	SpreadLeaders bool

	ListenClientURLs    []url.URL
	AdvertiseClientURLs []url.URL
	ListenMetricsURLs   []url.URL
	ListenOperatorsURLs []url.URL
	OperatorsKubeconfig string
	// AuditWebhookAllowedCN are the common names that may send audit events.
	AuditWebhookAllowedCN []string
	Console               bool
	EnablePprof           bool
	// ExtensiveMetrics adds histograms of the time that calls take.
	ExtensiveMetrics bool
	// TLS is for serving clients. With AutoTLS the file names are filled in at startup.
	TLS     serving.TLSConfig
	AutoTLS bool
	// SelfSignedYears is the lifetime of self-signed certificates.
	SelfSignedYears int

	// MaxRequestBytes bounds one request of a client.
	MaxRequestBytes int
	// MaxTxnOps is the maximum number of operations in each branch of a transaction.
	MaxTxnOps int
	// MaxConcurrentStreams bounds the streams of one connection.
	MaxConcurrentStreams uint32
	KeepAlive            KeepAliveConfig
	// GRPCTransport names the implementation of gRPC for clients.
	GRPCTransport string
	// WatchProgressNotifyInterval is the interval of progress notifications on idle watches.
	WatchProgressNotifyInterval time.Duration

	// EnableGRPCGateway serves the API as JSON. CORS lists the origins that may use it from a
	// browser. HostWhitelist lists the host names for HTTP without TLS. An empty list allows all.
	EnableGRPCGateway   bool
	CORS, HostWhitelist []string

	// MaxRequestsInflight and MaxMutatingRequestsInflight bound the requests that run at a time; 0
	// is no limit. ResourceMaxInflight adds limits for single resources.
	MaxRequestsInflight         int
	MaxMutatingRequestsInflight int
	ResourceMaxInflight         route.Numbers

	// WatchCache enables the cache of resources. It keeps WatchCacheSize events per resource, unless
	// WatchCacheSizes overrides that number, and uses at most WatchCacheBytes in total.
	WatchCache      bool
	WatchCacheSize  int
	WatchCacheSizes route.Numbers
	WatchCacheBytes int64
	// History selects the versions that outlive compactions; nil keeps none. Its Prefix is not set
	// yet.
	History *member.HistoryConfig

	// CacheBytes bounds the store's block cache, MemTableBytes its memtable.
	CacheBytes    int64
	MemTableBytes uint64

	// QuotaBytes limits the total size of all versions of all keys. 0 selects the default, and a negative value
	// disables the limit. GroupQuotaBytes limits individual groups.
	QuotaBytes      int64
	GroupQuotaBytes map[string]int64

	// CompactionPeriod or CompactionRevisions sets how much automatic compaction retains. Automatic compaction is
	// disabled if both are 0.
	CompactionPeriod    time.Duration
	CompactionRevisions int64

	// InitialCorruptCheck compares the member's data with that of the other members before it serves.
	// CorruptCheckTime is how often the leader compares all members. CompactHashCheckTime is how often the leader
	// checks for a new compaction, which triggers a comparison. 0 disables either check.
	InitialCorruptCheck                    bool
	CorruptCheckTime, CompactHashCheckTime time.Duration

	// SlowRequest is the duration above which a call is logged; 0 selects the default.
	SlowRequest time.Duration

	// SnapshotCount is how many entries of a group are applied before its log is truncated.
	SnapshotCount uint64
	// CatchUpEntries is the number of entries that each log retains for lagging members.
	CatchUpEntries uint64

	// AuthToken selects the kind of tokens. AuthTokenTTL is how long an unused simple token lasts.
	// BcryptCost is the cost of hashing a password.
	AuthToken    string
	AuthTokenTTL time.Duration
	BcryptCost   int
	// ClientCertAuth makes the common name of a client's certificate its user name.
	ClientCertAuth bool

	Tracing TracingConfig
	Log     LogConfig

	// Flags are all flags with their values, as they were given.
	Flags cliflag.NamedFlagSets

	// Warnings are logged when the server starts, for example about a flag without effect.
	Warnings []string
}

// KeepAliveConfig configures gRPC's detection of dead connections.
type KeepAliveConfig struct {
	// MinTime is the shortest allowed interval between a client's pings. Pings are allowed without
	// streams.
	MinTime time.Duration
	// Interval is the idle time after which the server pings a client.
	Interval time.Duration
	// Timeout is how long the server waits for the answer to its ping.
	Timeout time.Duration
}

// TracingConfig configures traces, by ConfigFile or by the other fields. The zero value disables
// them.
type TracingConfig struct {
	// ConfigFile holds kube-apiserver's TracingConfiguration.
	ConfigFile string

	Address, ServiceName, InstanceID string
	// TracesPerMillion is the sampling rate for requests whose clients do not ask for a trace.
	TracesPerMillion int32
}

// LogConfig configures the level, format and outputs of the log.
type LogConfig struct {
	Level slog.Level
	// JSON selects JSON instead of human-readable lines.
	JSON bool
	// Outputs are "stderr", "stdout" or paths of files, or the journal alone. Never
	// empty.
	Outputs []string
	// Rotation is nil if files are not rotated.
	Rotation *LogRotation
}

// LogRotation configures when a log file is rotated, and how long old files are kept. Its JSON is
// etcd's.
type LogRotation struct {
	// MaxMegabytes is the size at which a file is rotated; 0 is 100.
	MaxMegabytes int `json:"maxsize"`
	// MaxDays and MaxBackups bound the old files; 0 is no bound.
	MaxDays    int `json:"maxage"`
	MaxBackups int `json:"maxbackups"`
	// LocalTime names the old files by local time instead of UTC.
	LocalTime bool `json:"localtime"`
	Compress  bool `json:"compress"`
}

// ElectionTicks is the election timeout in heartbeat intervals, rounded down as
// in etcd; at least five.
func (c *CompletedConfig) ElectionTicks() int {
	return int(c.ElectionTimeout / c.HeartbeatInterval)
}
