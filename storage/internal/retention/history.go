package retention

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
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
	// Prefix is kube-apiserver's --etcd-prefix. History.Planes, if set, takes its place.
	Prefix route.Prefix
}

// History combines the old versions in the history store with the newer ones in the groups' MVCC stores.
type History struct {
	*node.Env
	Replicas *replica.Set
	Records  *records.Cache
	State    *statedb.State
	Network  *link.Network
	// Dir is set before the first use.
	Dir *datadir.Dir
	// Members returns the cluster's members.
	Members func() []identity.Info
	// ReadRevision chooses the revision for a read, and waits until the groups have applied it.
	ReadRevision func(ctx context.Context, groups mvcc.GroupSet, serializable bool) (int64, error)
	// Retention is nil if the history is turned off.
	Retention *HistoryConfig
	// Planes receives the control planes in the store. It may be nil.
	Planes *route.Planes

	// Store is nil if the member keeps no history.
	Store *history.Store
	// erasedPurge is the number up to which the purger has carried out all purges in the history store.
	erasedPurge atomic.Int64
	// auditLog is set by OpenAuditLog.
	auditLog atomic.Pointer[auditlog.Log]
}

// RemoveIfOff deletes the history's directories if the history is turned off.
func (kh *History) RemoveIfOff() error {
	if kh.Retention != nil {
		return nil
	}
	for _, name := range []string{datadir.HistoryName, datadir.HistoryName + history.DamagedSuffix} {
		if err := kh.Dir.CheckRemoved(name, kh.Dir.FS().RemoveAll(kh.Dir.Path(name))); err != nil {
			return fmt.Errorf("member: cannot remove the history directory: %w", err)
		}
	}
	return nil
}

// Open opens the history, if one is configured. The member starts even if that fails.
func (kh *History) Open() {
	// The history's limits depend on the control planes, so find them first.
	if err := kh.DiscoverPlanes(kh.StopCtx); err != nil {
		kh.Logger.Warn("cannot find the control planes in the store", "error", err)
	}
	c, dir := kh.Retention, kh.Dir.HistoryDir()
	if c == nil {
		return
	}
	a, err := history.Open(history.Config{
		Dir: dir, FS: kh.Dir.FS(), Prefix: c.Prefix, Planes: kh.Planes, Limits: c.Limits, Resources: c.Resources,
		Clock: kh.Clock, Logger: kh.Logger, Closed: func() int64 { return kh.Replicas.Line.Closed() },
	})
	if err != nil {
		kh.Logger.Error("cannot open the history; the member runs without it, and compacted versions are not kept", "dir", dir, "error", err)
		return
	}
	kh.Store = a
	for _, r := range kh.Replicas.All {
		a.Keep(r.GroupID, r.Store)
	}
}

// EnforceSizeLimit drops the oldest versions from the history if it has become too large.
func (kh *History) EnforceSizeLimit(ctx context.Context) {
	if kh.Store != nil {
		kh.Store.TrimIfOverLimit(ctx)
	}
}

// usableStore returns the history store. It returns nil if the store is absent or has failed.
func (kh *History) usableStore() *history.Store {
	if kh.Store == nil || kh.Store.Err() != nil {
		return nil
	}
	return kh.Store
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
	return kh.WithDatabases(ctx, func(ctx context.Context) error {
		a := kh.usableStore()
		if a == nil {
			return nil
		}
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
}
