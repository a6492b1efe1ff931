package retention

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryConfig specifies which versions are kept after a compaction frees them.
type HistoryConfig struct {
	// Limits is the default for all resources.
	history.Limits
	// Resources overrides the limits for individual resources. Its keys are paths below Prefix, such as "pods".
	Resources map[string]history.Limits
	// Prefix is kube-apiserver's --etcd-prefix. Config.Planes, if set, takes its place.
	Prefix route.Prefix
	// InheritsRetention is set if the retentions are mere defaults. Those that the history was last opened with then hold.
	InheritsRetention bool
	// InheritsMaxBytes is like InheritsRetention, for the size limits.
	InheritsMaxBytes bool
	// IsFrozen keeps the history, the timestamps and the audit log as they are, whatever the limits. Only a purge changes them.
	IsFrozen bool
}

// Config configures a [History].
type Config struct {
	// Retention is nil if the history is turned off.
	Retention *HistoryConfig
	// Planes receives the control planes in the store. It may be nil.
	Planes *route.Planes
	// Members returns the cluster's members.
	Members func() []identity.Info
	// Sightings knows the times that a migration has seen.
	Sightings *records.Sightings
	// ReadRevision chooses the revision for a read, and waits until the groups have applied it.
	ReadRevision func(ctx context.Context, groups mvcc.GroupSet, serializable bool) (int64, error)
}

// History combines the old versions in the history store with the newer ones in the groups' MVCC stores.
type History struct {
	env      *node.Env
	dir      *datadir.Dir
	state    *statedb.State
	replicas *replica.Set
	records  *records.Cache
	network  *link.Network
	cfg      Config

	// store is nil if the member keeps no history.
	store *history.Store
	// erasedPurge is the number up to which the purger has carried out all purges in the history store.
	erasedPurge atomic.Int64
	// auditLog is set by OpenAuditLog.
	auditLog atomic.Pointer[auditlog.Log]
}

// Remove deletes the history's directories. Call it if the history is turned off.
func Remove(dir *datadir.Dir) error {
	for _, name := range []string{datadir.HistoryName, datadir.HistoryName + history.DamagedSuffix} {
		if err := dir.CheckRemoved(name, dir.FS().RemoveAll(dir.Path(name))); err != nil {
			return fmt.Errorf("member: cannot remove the history directory: %w", err)
		}
	}
	return nil
}

// MakeRoom trims the history if the disk is full, because the member might not get as far as [History.Run].
// Call it before a database is opened.
func MakeRoom(ctx context.Context, env *node.Env, dir *datadir.Dir, c *HistoryConfig) {
	left, _, known, _ := engine.SpaceLeft(dir.FS(), dir.HistoryDir()) // After an error, the space is unknown.
	if !known || left >= datadir.MinFreeBytes || c.IsFrozen {
		return
	}
	before := engine.DataBytes(dir.FS(), dir.HistoryDir())
	if err := history.Shrink(ctx, c.storeConfig(env, dir)); err != nil {
		env.Logger.Warn("the disk is full, and the history cannot be trimmed; free some space, or set --history=false to delete "+
			"the history and the audit log", "error", err)
		return
	}
	after := engine.DataBytes(dir.FS(), dir.HistoryDir())
	env.Logger.Warn("the disk is nearly full; enlarge it, or lower --history-max-bytes",
		"free_bytes", left, "history_bytes", after, "trimmed_bytes", max(before-after, 0))
}

// storeConfig returns the configuration of the history store, with the limits that it inherits.
func (c *HistoryConfig) storeConfig(env *node.Env, dir *datadir.Dir) history.Config {
	cfg := history.Config{
		Dir: dir.HistoryDir(), FS: dir.FS(), Prefix: c.Prefix, Limits: c.Limits, Resources: c.Resources, Clock: env.Clock, Logger: env.Logger,
		InheritsRetention: c.InheritsRetention, InheritsMaxBytes: c.InheritsMaxBytes, IsFrozen: c.IsFrozen,
	}
	cfg.Inherit()
	return cfg
}

// Open opens the history, if one is configured. If that fails, the History works as if it were turned off. The caller
// must run [History.Run], and close the History.
//
// REQUIRES: no compaction has taken effect in this process.
func Open(
	env *node.Env, dir *datadir.Dir, state *statedb.State, replicas *replica.Set, records *records.Cache, network *link.Network, cfg Config,
) *History {
	kh := &History{env: env, dir: dir, state: state, replicas: replicas, records: records, network: network, cfg: cfg}
	// The history's limits depend on the control planes, so find them first.
	if err := kh.DiscoverPlanes(kh.env.StopCtx()); err != nil {
		kh.env.Logger.Warn("cannot find the control planes in the store", "error", err)
	}
	if cfg.Retention != nil {
		kh.openStore()
	}
	return kh
}

func (kh *History) openStore() {
	cfg := kh.cfg.Retention.storeConfig(kh.env, kh.dir)
	kh.cfg.Retention = &HistoryConfig{Limits: cfg.Limits, Resources: cfg.Resources, Prefix: cfg.Prefix, IsFrozen: cfg.IsFrozen}
	cfg.IsPaused = kh.cfg.Sightings.IsBehind
	cfg.Planes = kh.cfg.Planes
	cfg.Disk = kh.env.DataDisk
	cfg.Closed = kh.replicas.Line.Closed
	a, err := history.Open(cfg)
	if err != nil {
		kh.env.Logger.Error("cannot open the history; the member runs without it, and compacted versions are not kept", "dir", cfg.Dir, "error", err)
		return
	}
	kh.store = a
	for _, r := range kh.replicas.All {
		a.Keep(r.GroupID, r.Store)
	}
}

// Run does the background work of the history store until ctx ends.
func (kh *History) Run(ctx context.Context) {
	if kh.store != nil {
		kh.store.Run(ctx)
	}
}

// Close closes the history store.
func (kh *History) Close() error {
	if kh.store == nil {
		return nil
	}
	return kh.store.Close()
}

// DiskBytes returns the size of the history store, or 0 if it is absent or has failed.
func (kh *History) DiskBytes() uint64 {
	if kh.store == nil {
		return 0
	}
	bytes, _ := kh.store.DiskUsage() // A broken store is already reported by pebbledash_archive_has_failed.
	return bytes
}

// EnforceSizeLimit drops the oldest versions from the history if it has become too large.
func (kh *History) EnforceSizeLimit(ctx context.Context) {
	if kh.store != nil {
		kh.store.TrimIfOverLimit(ctx)
	}
}

// usableStore returns the history store. It returns nil if the store is absent or has failed.
func (kh *History) usableStore() *history.Store {
	if kh.store == nil || kh.store.Err() != nil {
		return nil
	}
	return kh.store
}

// usableStoreFor is like [History.usableStore], but also returns nil if the history is off for every key in span.
func (kh *History) usableStoreFor(span mvcc.Span) *history.Store {
	if a := kh.usableStore(); a != nil && a.KeepsAny(span) {
		return a
	}
	return nil
}

// EachReplacedSize calls fn with the sizes of the old versions in the history. Each call covers the versions of one
// resource that were replaced in one ten-minute period. The same resource and period can occur in several calls, so fn
// should add up the sizes. If the member has no usable history, fn is never called.
//
// NB: after EachReplacedSize returns history.ErrFailed, another goroutine might still call fn.
func (kh *History) EachReplacedSize(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) error {
	return kh.env.WithDatabases(ctx, func(ctx context.Context) error {
		a := kh.usableStore()
		if a == nil {
			return nil
		}
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
}
