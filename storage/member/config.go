package member

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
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

func (c *Config) origin() peer.Origin { return peer.Origin{TLS: c.PeerTLS, Addr: c.PeerLocalAddr} }
