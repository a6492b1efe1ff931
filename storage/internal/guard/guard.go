package guard

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// Member gives the guards access to the parts above them.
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
}

// Config is shared by the guards.
type Config struct {
	Member     Member
	RepairFile *RepairFile
	Dir        *datadir.Dir
	State      *engine.DB
	Logs       *logstore.Logs
	// Replicas have their groups, which have not started.
	Replicas *replica.Set
	// Peers is nil if the member has no peer listeners.
	Peers  *peer.Transport
	Claim  identity.Claim
	Client peerapi.Client

	// These settings are those of member.Config.
	AutoRepair                       bool
	FoundingDelay, FileCheckInterval time.Duration
}

// reminderInterval is how often a member repeats in its log that it waits for something.
const reminderInterval = 10 * time.Second
