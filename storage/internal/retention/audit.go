package retention

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/route"
)

// auditOutboxRetention is how long a member can be down and still fetch the audit events that it has missed.
const auditOutboxRetention = time.Hour

var errNoAuditLog = errors.New("member: this member keeps no audit log")

// OpenAuditLog opens the audit log, and shares it with the other members. Call OpenAuditLog at most once. The caller
// must close the log before closing the member.
func (kh *History) OpenAuditLog(metrics *auditlog.Metrics) (*auditlog.Log, error) {
	h := kh.usableStore()
	if h == nil {
		return nil, errors.New("member: cannot open this member's audit log, because the history is disabled or has failed")
	}
	log, err := auditlog.Open(auditlog.Config{
		IsFrozen: kh.cfg.Retention.IsFrozen, Disk: kh.env.DataDisk,
		Dir: kh.AuditDir(), FS: kh.dir.FS(), Planes: cmp.Or(kh.cfg.Planes, route.NewPlanes(kh.cfg.Retention.Prefix)),
		Horizon: h.Horizon, OutboxRetention: min(auditOutboxRetention, h.ShortestRetention()), MaxBytes: h.MaxBytes() / history.AuditShare,
		Peers: func() (ids []uint64) {
			for _, other := range kh.cfg.Members() {
				if other.ID != kh.env.ID.MemberID && kh.network.IsConnected(other.ID) {
					ids = append(ids, other.ID)
				}
			}
			return ids
		},
		Fetch: func(ctx context.Context, id uint64, cursor []byte) ([]byte, error) {
			return kh.network.Peers().Call(ctx, id, peerapi.MethodAudit, cursor)
		},
		Metrics: metrics, Clock: kh.env.Clock, Logger: kh.env.Logger,
	})
	if err == nil {
		kh.auditLog.Store(log)
	}
	return log, err
}

// HasAuditLog reports whether an earlier run may have left an audit log. Its events expire only while it is open.
func (kh *History) HasAuditLog() bool {
	_, err := kh.dir.FS().Stat(kh.AuditDir())
	return !errors.Is(err, fs.ErrNotExist)
}

// RemoveAuditLog deletes any audit log left by an earlier run.
//
// REQUIRES: OpenAuditLog has not been called.
func (kh *History) RemoveAuditLog() error {
	damaged := kh.dir.FS().PathJoin(kh.dir.HistoryDir()+history.DamagedSuffix, history.AuditName)
	return errors.Join(kh.dir.FS().RemoveAll(kh.AuditDir()), kh.dir.FS().RemoveAll(damaged), kh.removeDamagedAuditLog())
}

func (kh *History) removeDamagedAuditLog() error {
	return kh.dir.FS().RemoveAll(kh.AuditDir() + auditlog.DamagedSuffix)
}

// AuditDir returns the audit log's directory.
func (kh *History) AuditDir() string {
	return kh.dir.FS().PathJoin(kh.dir.HistoryDir(), history.AuditName)
}

// ServeAudit returns this member's audit events after cursor, for another member to copy.
func (kh *History) ServeAudit(cursor []byte) ([]byte, error) {
	log := kh.auditLog.Load()
	if log == nil {
		return nil, errNoAuditLog
	}
	return log.Outbox(cursor)
}
