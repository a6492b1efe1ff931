package kvsvc

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Quotas limit the size of the store and of individual groups, counting all versions of keys. Reaching a limit raises
// an alarm, which blocks further growth until it is disarmed.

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

// refusal returns an error if an alarm or a quota might forbid a write, so that [writer.reserve] must decide. It also
// returns the alarm to raise, if any. It does not block.
func (w *writer) refusal(op evaluate.Op) (raise *alarm.Alarm, err error) {
	n := w.cost(op, allGroups)
	if w.needsReservation(op, n) {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	return w.storeRefusal(op, n)
}

func (w *writer) needsReservation(op evaluate.Op, bytes int64) bool {
	return w.cfg.PlaneQuotas != nil && !w.cfg.PlaneQuotas.Admits(op, bytes)
}

// reserve checks the alarms and all quotas, and raises an alarm if needed. After a success, the caller must release the
// reservation when the write has ended.
func (w *writer) reserve(ctx context.Context, op evaluate.Op) (r controlplanes.Reservation, err error) {
	n := w.cost(op, allGroups)
	raise, refused := w.storeRefusal(op, n)
	if refused != nil && raise == nil {
		return r, refused
	}
	if w.needsReservation(op, n) {
		r, err = w.cfg.PlaneQuotas.Reserve(op, func(key []byte) ([]byte, error) { return w.currentValue(ctx, key) })
	}
	// The last twentieth of the store is for the control planes that keep to their quotas.
	if quota := w.cfg.QuotaBytes; r.UsesHeadroom && (raise != nil || (quota > 0 && w.store.Bytes()+n > quota-quota/20)) {
		err = controlplanes.ErrFull
	}
	switch {
	case errors.Is(err, controlplanes.ErrFull):
		// Raise no alarm: it would fail the health checks that all control planes share.
		w.cfg.PlaneQuotas.CountRefusal(op, n)
		err = rpctypes.ErrGRPCNoSpace
	case err == nil && raise != nil:
		w.Alarms.Raise(ctx, *raise)
		err = refused
	}
	if err != nil {
		r.Release()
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

// storeRefusal returns an error if an alarm, or the quota of the store or a group, forbids a write of n bytes. It also
// returns the alarm to raise, if any.
func (w *writer) storeRefusal(op evaluate.Op, n int64) (raise *alarm.Alarm, err error) {
	now := w.Alarms.Current.Load()
	switch {
	case now.Corrupt: // The alarm may have been raised while the write waited for a seat.
		return nil, rpctypes.ErrGRPCCorrupt
	case n == 0:
		return nil, nil
	case now.NoSpace, now.Groups != 0 && w.cost(op, now.Groups) > 0:
		return nil, rpctypes.ErrGRPCNoSpace
	}
	for g, quota := range w.groupQuotas {
		room := quota - w.store.GroupBytes(g.ID)
		if n < room {
			continue
		}
		if share := w.cost(op, mvcc.GroupSet(0).With(g.ID)); share > 0 && share >= room {
			return &alarm.Alarm{Kind: alarm.NoSpace, Member: w.MemberID, Group: g.Name}, rpctypes.ErrGRPCNoSpace
		}
	}
	if w.cfg.QuotaBytes > 0 && w.store.Bytes()+n >= w.cfg.QuotaBytes {
		return &alarm.Alarm{Kind: alarm.NoSpace, Member: w.MemberID}, rpctypes.ErrGRPCNoSpace
	}
	return nil, nil
}

// LowSpaceWarning returns a warning if a quota is over 90% full or a NOSPACE alarm is raised, and "" otherwise.
func (s *Server) LowSpaceWarning() string {
	w := s.writer
	const text = "%s uses %d bytes, over 90%% of its quota of %d: restart the members with a higher %s"
	isNearlyFull := func(used, quota int64) bool { return quota > 0 && used > quota-quota/10 }
	if used := w.store.Bytes(); isNearlyFull(used, w.cfg.QuotaBytes) {
		return fmt.Sprintf(text, "the store", used, w.cfg.QuotaBytes, "--quota-backend-bytes")
	}
	for g, quota := range w.groupQuotas {
		if used := w.store.GroupBytes(g.ID); isNearlyFull(used, quota) {
			return fmt.Sprintf(text, "group "+g.Name, used, quota, "--group-quota-backend-bytes")
		}
	}
	if w.Alarms.QuotaReached() {
		return "the NOSPACE alarm is active; to clear it, run \"etcdctl alarm disarm\""
	}
	return ""
}
