package member

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// auditName is the name of the audit log's directory. It is inside the history's directory, so the two are
	// deleted together.
	auditName = "audit"
	// auditOutboxRetention is how long a member can be down and still fetch the audit events that it has missed.
	auditOutboxRetention = time.Hour
	// auditShare limits the audit log to a quarter of the history's size limit.
	auditShare = 4
)

var errNoAuditLog = errors.New("member: this member keeps no audit log")

// OpenAuditLog opens the audit log, and shares it with the other members. Call OpenAuditLog at most once. The caller
// must close the log before closing the member.
func (m *Member) OpenAuditLog(metrics *auditlog.Metrics) (*auditlog.Log, error) {
	h := m.history.usableStore()
	if h == nil {
		return nil, errors.New("member: cannot open this member's audit log, because the history is disabled or has failed")
	}
	log, err := auditlog.Open(auditlog.Config{
		Dir: m.auditDir(), FS: m.cfg.FS, Planes: cmp.Or(m.cfg.Planes, route.NewPlanes(m.cfg.History.Prefix)),
		Horizon: h.Horizon, OutboxRetention: min(auditOutboxRetention, h.ShortestRetention()), MaxBytes: h.MaxBytes() / auditShare,
		Peers: func() (ids []uint64) {
			for _, other := range m.Members() {
				if other.ID != m.id.MemberID && m.IsConnected(other.ID) {
					ids = append(ids, other.ID)
				}
			}
			return ids
		},
		Fetch: func(ctx context.Context, id uint64, cursor []byte) ([]byte, error) {
			return m.network.peers.Call(ctx, id, methodAudit, cursor)
		},
		Metrics: metrics, Clock: m.cfg.Clock, Logger: m.cfg.Logger,
	})
	if err == nil {
		m.history.auditLog.Store(log)
	}
	return log, err
}

// RemoveAuditLog deletes any audit log left by an earlier run. The log's events would otherwise stay forever, because
// they expire only while the log is open.
//
// REQUIRES: OpenAuditLog has not been called.
func (m *Member) RemoveAuditLog() error {
	damaged := m.cfg.FS.PathJoin(m.backend.dir.HistoryDir()+history.DamagedSuffix, auditName)
	return errors.Join(m.cfg.FS.RemoveAll(m.auditDir()), m.cfg.FS.RemoveAll(damaged))
}

func (m *Member) auditDir() string { return m.cfg.FS.PathJoin(m.backend.dir.HistoryDir(), auditName) }

// serveAudit returns this member's audit events after cursor, for another member to copy.
func (kh *keyHistory) serveAudit(cursor []byte) ([]byte, error) {
	log := kh.auditLog.Load()
	if log == nil {
		return nil, errNoAuditLog
	}
	return log.Outbox(cursor)
}
