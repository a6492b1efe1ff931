package guard

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// Member is the running member.
type Member interface {
	// Cluster returns what the member knows about its cluster, except for the format level.
	Cluster() identity.Cluster
	// MembersChanged returns a channel that is closed at the next change of the members.
	MembersChanged() <-chan struct{}
	// IsFormer reports whether a member was removed, and must not connect any more.
	IsFormer(id uint64) bool
	HasAlwaysBeenAlone() bool
	// Connected returns the times at which the connected members have connected.
	Connected() map[uint64]time.Time
	IsReady() bool
	// HasWrites reports whether the store has left its first revision.
	HasWrites() bool
	// Promote asks the cluster to make the member a voter.
	Promote(ctx context.Context) error
	// RewriteLog moves the entries of the raft log that are not applied to a new file, and deletes all other files.
	RewriteLog(ctx context.Context) error
	// CopyProgress says how much of the others' data has arrived.
	CopyProgress() string
	// Run starts a worker whose context ends when the member stops.
	Run(work func(context.Context))
	// Fail stops the member. Err returns the first such error.
	Fail(err error)
	Err() error
}

// Config is shared by the guards. It does not change once the member's groups run.
type Config struct {
	Member Member
	Claim  identity.Claim
	Client peerapi.Client
	// AutoRepair, FoundingDelay and FileCheckInterval are as in member.Config.
	AutoRepair                       bool
	FoundingDelay, FileCheckInterval time.Duration

	Tick, ElectionTimeout, RequestTimeout time.Duration
	Clock                                 clock.Clock
	Logger                                *slog.Logger

	Dir      *datadir.Dir
	Identity identity.Identity
	State    *engine.DB
	Logs     group.Logs
	// Files is Logs, or nil if the logs have the old format.
	Files *raftlog.Files
	// Replicas is sorted by group ID, so core comes first.
	Replicas []Replica
	// Peers is nil if the member has no peer listeners.
	Peers *peer.Transport
	// IsDeleted is set while the state's files are known to be deleted. Recovery.Run maintains it.
	IsDeleted *atomic.Bool
}

// A Replica is the member's part of one group.
type Replica struct {
	*group.Group
	Log *group.Log
}

// reminderInterval is how often a member repeats in its log that it waits for something.
const reminderInterval = 10 * time.Second

// await waits until the channel, which may be nil, is closed, or the timeout has passed. It returns ctx.Err().
func (c *Config) await(ctx context.Context, changed <-chan struct{}, timeout time.Duration) error {
	timer := c.Clock.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C():
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Mark returns how far the raft logs are synced, or the zero value if they have the old format.
func (c *Config) Mark() raftlog.Mark {
	if c.Files == nil {
		return raftlog.Mark{}
	}
	return c.Files.Mark()
}

func (c *Config) hasLeader() bool { return c.Replicas[0].Status().Leader != 0 }

func (c *Config) ends() group.Ends {
	ends := group.Ends{}
	for _, r := range c.Replicas {
		ends[r.ID()] = r.Log.End()
	}
	return ends
}
