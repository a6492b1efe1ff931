package kvsvc

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Quotas limit the size of the store, of raft groups and of control planes, counting all versions of keys. Only the
// store's quota raises an alarm, which blocks further growth until it is disarmed. An alarm would fail the health checks
// that all groups and control planes share.

// As in etcd, each new lease and each put is charged a fixed overhead, in bytes.
const (
	leaseOverhead = 64
	keyOverhead   = 256
)

// PlaneQuotas is the part of gateway.PlaneQuotas that this package uses.
type PlaneQuotas interface {
	Admits(op evaluate.Op, bytes int64) bool
	CountRefusal(op evaluate.Op, bytes int64)
	Reserve(op evaluate.Op, valueOf controlplanes.ValueFunc) (controlplanes.Reservation, error)
}

// allGroups is the set of all groups.
const allGroups = ^mvcc.GroupSet(0)

// cost returns how many bytes a request might add to the given groups.
func (w *writer) cost(op evaluate.Op, groups mvcc.GroupSet) int64 {
	switch op := op.(type) {
	case *evaluate.Put:
		if groups == allGroups || groups.Has(w.cfg.Routes.Of(op.Key)) {
			return int64(keyOverhead + len(op.Key) + len(op.Value))
		}
	case *evaluate.LeaseGrant:
		if groups.Has(mvcc.CoreGroup) {
			return leaseOverhead
		}
	case *evaluate.Txn:
		var success, failure int64
		for _, o := range op.Success {
			success += w.cost(o, groups)
		}
		for _, o := range op.Failure {
			failure += w.cost(o, groups)
		}
		return max(success, failure)
	}
	return 0
}

// shares returns the cost of a request for each group.
func (w *writer) shares(op evaluate.Op) groupquota.ShareFunc {
	return func(g mvcc.GroupID) int64 { return w.cost(op, mvcc.GroupSet(0).With(g)) }
}

// admits reports whether a write is far from all that might forbid it. Otherwise [writer.reserve] must decide. admits
// does not block.
func (w *writer) admits(op evaluate.Op) bool {
	n := w.cost(op, allGroups)
	return w.checkAlarms(n) == nil && !w.fillsStore(n) && w.planesAdmit(op, n) && w.cfg.GroupQuotas.Admits(n, w.shares(op))
}

func (w *writer) planesAdmit(op evaluate.Op, bytes int64) bool {
	return w.cfg.PlaneQuotas == nil || w.cfg.PlaneQuotas.Admits(op, bytes)
}

// A reservation holds room for a write in flight.
type reservation struct {
	groups groupquota.Reservation
	planes controlplanes.Reservation
}

func (r reservation) release() {
	r.groups.Release()
	r.planes.Release()
}

// reserve checks the alarms and all quotas, and raises an alarm if needed. After a success, the caller must release the
// reservation when the write has ended.
func (w *writer) reserve(ctx context.Context, op evaluate.Op) (r reservation, err error) {
	n := w.cost(op, allGroups)
	if err := w.checkAlarms(n); err != nil {
		return r, err
	}
	// Check the store's quota last, so that a write which another quota refuses raises no alarm.
	if shareOf := w.shares(op); !w.cfg.GroupQuotas.Admits(n, shareOf) {
		if r.groups, err = w.cfg.GroupQuotas.Reserve(shareOf); err != nil {
			return r, err
		}
	}
	if !w.planesAdmit(op, n) {
		r.planes, err = w.cfg.PlaneQuotas.Reserve(op, func(key []byte) ([]byte, error) { return w.currentValue(ctx, key) })
	}
	// The last twentieth of the store is for the control planes that keep to their quotas.
	if r.planes.UsesHeadroom && w.fillsStore(n+w.cfg.QuotaBytes/20) {
		err = controlplanes.ErrFull
	}
	switch {
	case errors.Is(err, controlplanes.ErrFull):
		w.cfg.PlaneQuotas.CountRefusal(op, n)
		err = rpctypes.ErrGRPCNoSpace
	case err == nil && w.fillsStore(n):
		w.raiseNoSpace(ctx)
		err = rpctypes.ErrGRPCNoSpace
	}
	if err != nil {
		r.release()
	}
	return r, err
}

func (w *writer) currentValue(ctx context.Context, key []byte) ([]byte, error) {
	res, err := w.store.Read(ctx, &evaluate.Range{Key: key}, false, evaluate.TableVersion{})
	if err != nil || len(res.KVs) == 0 {
		return nil, err
	}
	return res.KVs[0].Value, nil
}

// checkAlarms returns an error if an alarm forbids a write of the given size.
func (w *writer) checkAlarms(bytes int64) error {
	switch now := w.Alarms.Current.Load(); {
	case now.Corrupt: // The alarm may have been raised while the write waited for a seat.
		return rpctypes.ErrGRPCCorrupt
	case now.NoSpace && bytes > 0:
		return rpctypes.ErrGRPCNoSpace
	}
	return nil
}

// fillsStore reports whether a write of the given size would reach the store's quota.
func (w *writer) fillsStore(bytes int64) bool {
	return bytes > 0 && w.cfg.QuotaBytes > 0 && w.store.Bytes()+bytes >= w.cfg.QuotaBytes
}

// raiseNoSpace raises this member's NOSPACE alarm. It returns false on failure.
func (w *writer) raiseNoSpace(ctx context.Context) bool {
	return w.Alarms.Raise(ctx, alarm.Alarm{Kind: alarm.NoSpace, Member: w.MemberID})
}

// LowSpaceWarning returns a warning if a quota is over 90% full or a NOSPACE alarm is raised, and "" otherwise.
func (s *Server) LowSpaceWarning() string {
	w := s.writer
	const text = "%s uses %d bytes, over 90%% of its quota of %d: %s"
	isNearlyFull := func(used, quota int64) bool { return quota > 0 && used > quota-quota/10 }
	if used := w.store.Bytes(); isNearlyFull(used, w.cfg.QuotaBytes) {
		return fmt.Sprintf(text, "the store", used, w.cfg.QuotaBytes, "restart the members with a higher --quota-backend-bytes")
	}
	for _, q := range w.cfg.GroupQuotas.Quotas() {
		// The built-in quota only refuses events until they expire, which is no reason to stop a migration.
		if q.Origin != controlplanes.OriginBuiltIn && isNearlyFull(q.UsedBytes, q.QuotaBytes) {
			return fmt.Sprintf(text, "group "+strings.TrimPrefix(q.Prefix, controlplanes.GroupTag), q.UsedBytes, q.QuotaBytes,
				"run \"pebbledash quota set "+q.Prefix+" SIZE\", which overrides --group-quota-backend-bytes")
		}
	}
	if w.Alarms.QuotaReached() {
		return "the NOSPACE alarm is active; to clear it, run \"etcdctl alarm disarm\""
	}
	return ""
}
