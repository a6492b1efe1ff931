package member

import (
	"cmp"
	"context"
	"path/filepath"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// OpenAuditLog calls [retention.History.OpenAuditLog].
func (m *Member) OpenAuditLog(metrics *auditlog.Metrics) (*auditlog.Log, error) {
	return m.history.OpenAuditLog(metrics)
}

// HasAuditLog calls [retention.History.HasAuditLog].
func (m *Member) HasAuditLog() bool { return m.history.HasAuditLog() }

// RemoveAuditLog calls [retention.History.RemoveAuditLog].
func (m *Member) RemoveAuditLog() error {
	return m.history.RemoveAuditLog()
}

// EachReplacedSize calls [retention.History.EachReplacedSize].
func (m *Member) EachReplacedSize(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) error {
	return m.history.EachReplacedSize(ctx, fn)
}

// StoredPrefix returns the --etcd-prefix of a data directory's routes, or else that of its history. It returns "" if neither
// has one, or if they cannot be read. [Open] reports the reason.
func StoredPrefix(dir string) string {
	return cmp.Or(StoredRoutes(dir).EtcdPrefix(), string(history.StoredPrefix(filepath.Join(dir, datadir.HistoryName))))
}

// StoredRoutes returns a data directory's routes. The table is empty if there are none, or if they cannot be read.
func StoredRoutes(dir string) *route.Table {
	routes, err := route.Decode(datadir.Survey(DataDirConfig{Dir: dir}).Identity.Routes)
	if err != nil {
		return route.CoreOnly()
	}
	return routes
}

// DiscoverPlanes adds the control planes in this member's state to Config.Planes.
func (m *Member) DiscoverPlanes(ctx context.Context) error {
	return m.env.WithDatabases(ctx, m.history.DiscoverPlanes)
}

// PurgedAt calls [retention.Purger.PurgedAt].
func (m *Member) PurgedAt(ctx context.Context, spans []mvcc.Span) ([]int64, error) {
	return m.purger.PurgedAt(ctx, spans)
}

// Purge calls [retention.Purger.Purge].
func (m *Member) Purge(ctx context.Context, spans []mvcc.Span, checked evaluate.TableVersion) (number, revision int64, err error) {
	return m.purger.Purge(ctx, spans, checked)
}

// Purges calls [retention.Purger.Purges].
func (m *Member) Purges(after int64) ([]RecordedPurge, error) { return m.purger.Purges(after) }

// FollowPurge calls [retention.Purger.FollowPurge].
func (m *Member) FollowPurge(ctx context.Context, of RecordedPurge) error {
	return m.purger.FollowPurge(ctx, of)
}

// CheckPurge calls [retention.Purger.CheckPurge].
func (m *Member) CheckPurge(ctx context.Context) ([]PurgeProgress, error) {
	return m.purger.CheckPurge(ctx)
}

// PurgeProgress calls [retention.Purger.PurgeProgress].
func (m *Member) PurgeProgress(ctx context.Context) []PurgeProgress {
	return m.purger.PurgeProgress(ctx)
}

// Versions calls [retention.History.Versions].
func (m *Member) Versions(
	ctx context.Context, r *VersionsRequest, onHead func(*VersionsHead) error, onVersion func(*PastVersion) error,
) error {
	return m.history.Versions(ctx, r, onHead, onVersion)
}

// RevisionTime calls [retention.History.RevisionTime].
func (m *Member) RevisionTime(ctx context.Context, rev int64) (t time.Time, err error) {
	return m.history.RevisionTime(ctx, rev)
}
