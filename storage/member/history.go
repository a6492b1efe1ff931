package member

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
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
}

// keyHistory combines the old versions in the history store with the newer ones in the groups' MVCC stores.
type keyHistory struct {
	*env
	backend *backend
	reads   *readPath
	records *records

	// store is nil if the member keeps no history.
	store *history.Store
	// erasedPurge is the number up to which the purger has carried out all purges in the history store.
	erasedPurge atomic.Int64
	// auditLog is set by OpenAuditLog.
	auditLog atomic.Pointer[auditlog.Log]
}

// removeIfOff deletes the history's directories if the history is turned off.
func (kh *keyHistory) removeIfOff() error {
	if kh.cfg.History != nil {
		return nil
	}
	for _, name := range []string{datadir.HistoryName, datadir.HistoryName + history.DamagedSuffix} {
		if err := kh.backend.dir.CheckRemoved(name, kh.cfg.FS.RemoveAll(kh.backend.dir.Path(name))); err != nil {
			return fmt.Errorf("member: cannot remove the history directory: %w", err)
		}
	}
	return nil
}

// open opens the history, if one is configured. The member starts even if that fails.
func (kh *keyHistory) open() {
	// The history's limits depend on the control planes, so find them first.
	if err := kh.discoverPlanes(kh.stopCtx); err != nil {
		kh.cfg.Logger.Warn("cannot find the control planes in the store", "error", err)
	}
	c, dir := kh.cfg.History, kh.backend.dir.HistoryDir()
	if c == nil {
		return
	}
	a, err := history.Open(history.Config{
		Dir: dir, FS: kh.cfg.FS, Prefix: c.Prefix, Planes: kh.cfg.Planes, Limits: c.Limits, Resources: c.Resources,
		Clock: kh.cfg.Clock, Logger: kh.cfg.Logger, Closed: func() int64 { return kh.backend.line.Closed() },
	})
	if err != nil {
		kh.cfg.Logger.Error("cannot open the history; the member runs without it, and compacted versions are not kept", "dir", dir, "error", err)
		return
	}
	kh.store = a
	for _, r := range kh.backend.replicas {
		a.Keep(r.id, r.store)
	}
}

// enforceSizeLimit drops the oldest versions from the history if it has become too large.
func (kh *keyHistory) enforceSizeLimit(ctx context.Context) {
	if kh.store != nil {
		kh.store.TrimIfOverLimit(ctx)
	}
}

// usableStore returns the history store. It returns nil if the store is absent or has failed.
func (kh *keyHistory) usableStore() *history.Store {
	if kh.store == nil || kh.store.Err() != nil {
		return nil
	}
	return kh.store
}

// usableStoreFor is like [keyHistory.usableStore], but also returns nil if the history is off for every key in span.
func (kh *keyHistory) usableStoreFor(span mvcc.Span) *history.Store {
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
func (m *Member) EachReplacedSize(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) error {
	return m.withDatabases(ctx, func(ctx context.Context) error {
		a := m.history.usableStore()
		if a == nil {
			return nil
		}
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
}
