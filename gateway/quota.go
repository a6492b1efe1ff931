package gateway

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// As in etcd, each new lease and each put is charged a fixed overhead, in bytes.
const (
	leaseOverhead = 64
	keyOverhead   = 256
)

// quota limits the size of the store and of individual groups, counting all versions of keys. Reaching a limit raises
// an alarm, which blocks further growth until it is disarmed.
type quota struct {
	store  Store
	alarms *alarms
	routes *route.Table
	member uint64
	// bytes is the quota of the whole store, or 0 for no limit.
	bytes int64
	// groupBytes holds the quotas of individual groups.
	groupBytes map[mvcc.GroupID]int64
}

func newQuota(cfg *Config, store Store, a *alarms) *quota {
	q := &quota{
		store: store, alarms: a, routes: cfg.Routes, member: store.Status().MemberID,
		bytes: max(cfg.QuotaBytes, 0), groupBytes: map[mvcc.GroupID]int64{},
	}
	for name, n := range cfg.GroupQuotaBytes {
		if g, ok := cfg.Routes.Lookup(name); ok && n > 0 {
			q.groupBytes[g.ID] = n
		}
	}
	return q
}

// cost returns the bytes that a request may add. A request that adds nothing is never refused.
func cost(op evaluate.Op) int64 {
	switch op := op.(type) {
	case *evaluate.Put:
		return int64(keyOverhead + len(op.Key) + len(op.Value))
	case *evaluate.LeaseGrant:
		return leaseOverhead
	case *evaluate.Txn:
		var success, failure int64
		for _, o := range op.Success {
			success += cost(o)
		}
		for _, o := range op.Failure {
			failure += cost(o)
		}
		return max(success, failure)
	}
	return 0
}

// groupCost returns the bytes that a request may add to one group.
func (q *quota) groupCost(op evaluate.Op, id mvcc.GroupID) int64 {
	if txn, ok := op.(*evaluate.Txn); ok {
		var success, failure int64
		for _, o := range txn.Success {
			success += q.groupCost(o, id)
		}
		for _, o := range txn.Failure {
			failure += q.groupCost(o, id)
		}
		return max(success, failure)
	}
	if groupsGrownBy(op, q.routes).Has(id) {
		return cost(op)
	}
	return 0
}

// fits reports whether a request stays within the quotas, and returns the alarm to raise, if any. It does not block.
func (q *quota) fits(op evaluate.Op) (ok bool, raise *alarm.Alarm) {
	n := cost(op)
	if n == 0 {
		return true, nil
	}
	now := q.alarms.now.Load()
	if now.noSpace {
		return false, nil
	}
	if now.groups != 0 || len(q.groupBytes) > 0 {
		groups := groupsGrownBy(op, q.routes)
		if groups&now.groups != 0 {
			return false, nil
		}
		for id, most := range q.groupBytes {
			if !groups.Has(id) {
				continue
			}
			// Count the group's share of the request only if the whole request would not fit.
			if room := most - q.store.GroupBytes(id); n >= room && q.groupCost(op, id) >= room {
				return false, &alarm.Alarm{Kind: alarm.NoSpace, Member: q.member, Group: q.name(id)}
			}
		}
	}
	if q.bytes > 0 && q.store.Bytes()+n >= q.bytes {
		return false, &alarm.Alarm{Kind: alarm.NoSpace, Member: q.member}
	}
	return true, nil
}

// check raises a NOSPACE alarm and returns ErrGRPCNoSpace if a request would exceed a quota.
func (q *quota) check(ctx context.Context, op evaluate.Op) error {
	ok, raise := q.fits(op)
	if ok {
		return nil
	}
	if raise != nil {
		q.alarms.raise(ctx, *raise)
	}
	return rpctypes.ErrGRPCNoSpace
}

// lowSpaceWarning returns a warning if a quota is over 90% full or a NOSPACE alarm is raised, and "" otherwise.
func (q *quota) lowSpaceWarning() string {
	const text = "%s uses %d bytes, over 90%% of its quota of %d: restart the members with a higher %s"
	short := func(used, most int64) bool { return most > 0 && used > most-most/10 }
	if used := q.store.Bytes(); short(used, q.bytes) {
		return fmt.Sprintf(text, "the store", used, q.bytes, "--quota-backend-bytes")
	}
	for id, most := range q.groupBytes {
		if used := q.store.GroupBytes(id); short(used, most) {
			return fmt.Sprintf(text, "group "+q.name(id), used, most, "--group-quota-backend-bytes")
		}
	}
	if now := q.alarms.now.Load(); now.noSpace || now.groups != 0 {
		return "the NOSPACE alarm is active; to clear it, run \"etcdctl alarm disarm\""
	}
	return ""
}

func (q *quota) name(id mvcc.GroupID) string {
	for _, g := range q.routes.Groups() {
		if g.ID == id {
			return g.Name
		}
	}
	return ""
}

// groupsGrownBy returns the groups to which a request may add data.
func groupsGrownBy(op evaluate.Op, r *route.Table) (groups mvcc.GroupSet) {
	switch op := op.(type) {
	case *evaluate.Put:
		return groups.With(r.Of(op.Key))
	case *evaluate.LeaseGrant:
		return groups.With(mvcc.CoreGroup)
	case *evaluate.Txn:
		for _, branch := range [...][]evaluate.Op{op.Success, op.Failure} {
			for _, o := range branch {
				groups |= groupsGrownBy(o, r)
			}
		}
	}
	return groups
}
