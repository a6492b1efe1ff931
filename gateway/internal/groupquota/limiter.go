package groupquota

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Bytes() int64
	GroupBytes(group mvcc.GroupID) int64
	Records(table string) (version int64, rows map[string][]byte, err error)
}

// Config configures a [Limiter].
type Config struct {
	// See gateway.Config for these settings. Registerer may be nil.
	Routes          *route.Table
	QuotaBytes      int64
	GroupQuotaBytes map[string]int64
	Registerer      prometheus.Registerer

	// OnRefusal is called for each refused write.
	OnRefusal func(group string)
}

// builtIn stands for the built-in quota, in place of a number of bytes.
const builtIn = -1

// account holds the quota of one group.
type account struct {
	route.Group
	// unsetBytes is the quota that applies if none is stored. It is 0 for no quota, or builtIn.
	unsetBytes int64
	// reservedBytes is the size of the writes in flight that hold a Reservation.
	reservedBytes atomic.Int64
	refused       prometheus.Counter
}

// A limit is the quota that applies to an account.
type limit struct {
	*account
	// bytes is 0 for no quota, or builtIn.
	bytes int64
}

// A Limiter applies the quotas of a member's raft groups.
type Limiter struct {
	cfg      Config
	store    Store
	accounts []*account
	// limits has only the groups with a quota, so that the others cost a write nothing.
	limits atomic.Pointer[[]limit]

	reserveMu sync.Mutex // makes the check and the growth of reservedBytes atomic. No other lock is taken while it is held

	// mu guards stored, and serializes the writers of limits. Its holder may read a table of records.
	mu sync.Mutex
	// stored holds the quotas from "pebbledash quota set", by group name. A restore can bring names that no group has.
	stored map[string]int64
}

// New returns a Limiter. The stored quotas apply once [Limiter.Reload] has been called.
func New(store Store, cfg Config) *Limiter {
	l := &Limiter{cfg: cfg, store: store}
	auto := promauto.With(cfg.Registerer)
	refused := auto.NewCounterVec(prometheus.CounterOpts{
		Name: "pebbledash_gateway_group_refused_total", Help: "Writes that this member has refused because of a group's quota.",
	}, []string{"group"})
	events, hasEvents := cfg.Routes.GroupWithOnly("events")
	for _, g := range cfg.Routes.Groups() {
		a := &account{Group: g, unsetBytes: cfg.GroupQuotaBytes[g.Name], refused: refused.WithLabelValues(g.Name)}
		if a.unsetBytes == 0 && hasEvents && g == events && cfg.QuotaBytes > 0 {
			a.unsetBytes = builtIn
		}
		l.accounts = append(l.accounts, a)
	}
	l.applyLocked()
	for _, a := range l.accounts {
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pebbledash_gateway_group_quota_bytes", Help: "Quota of a group, or 0 if it has none.", ConstLabels: prometheus.Labels{"group": a.Name},
		}, func() float64 { return float64(l.QuotaBytes(a.Name)) })
	}
	return l
}

// Reload applies the quotas in [controlplanes.Table]. After an error, the earlier quotas stay.
func (l *Limiter) Reload() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, stored, err := controlplanes.ReadStored(l.store.Records)
	if err == nil {
		l.stored = stored
		l.applyLocked()
	}
	return err
}

func (l *Limiter) applyLocked() {
	var limits []limit
	for _, a := range l.accounts {
		bytes, ok := l.stored[a.Name]
		if !ok {
			bytes = a.unsetBytes
		}
		if bytes != 0 {
			limits = append(limits, limit{a, bytes})
		}
	}
	l.limits.Store(&limits)
}

// measure returns a group's size, and its quota at this moment.
func (l *Limiter) measure(lim limit) (usedBytes, quotaBytes int64) {
	usedBytes = l.store.GroupBytes(lim.ID)
	if lim.bytes != builtIn {
		return usedBytes, lim.bytes
	}
	otherBytes := l.store.Bytes() - usedBytes
	return usedBytes, max(1, (l.cfg.QuotaBytes-otherBytes)/2)
}

func (l *Limiter) roomBytes(lim limit) int64 {
	// Read the reservations first. A write that ends meanwhile then counts twice, instead of not at all.
	reserved := lim.reservedBytes.Load()
	used, quota := l.measure(lim)
	return quota - used - reserved
}

// QuotaBytes returns a group's quota at this moment, or 0 if it has none.
func (l *Limiter) QuotaBytes(group string) (quotaBytes int64) {
	for _, lim := range *l.limits.Load() {
		if lim.Name == group {
			_, quotaBytes = l.measure(lim)
		}
	}
	return quotaBytes
}

// ShareFunc returns how many bytes a write might add to a group.
type ShareFunc = func(mvcc.GroupID) int64

// Admits reports whether a write of the given size is far from the quota of each group to which it adds. Any other write
// must call [Limiter.Reserve]. Admits does not block.
func (l *Limiter) Admits(bytes int64, shareOf ShareFunc) bool {
	for _, lim := range *l.limits.Load() {
		if l.roomBytes(lim) < controlplanes.AmpleFactor*bytes && shareOf(lim.ID) > 0 {
			return false
		}
	}
	return true
}

// A Reservation holds room for a write in flight.
type Reservation []charge

type charge struct {
	account *account
	bytes   int64
}

// Release ends the reservation. Call it once, when the write has ended.
func (r Reservation) Release() {
	for _, c := range r {
		c.account.reservedBytes.Add(-c.bytes)
	}
}

// Reserve holds room for a write, or returns the gRPC error that refuses it.
func (l *Limiter) Reserve(shareOf ShareFunc) (Reservation, error) {
	r, full := l.tryReserve(shareOf)
	if full == nil {
		return r, nil
	}
	full.refused.Inc()
	l.cfg.OnRefusal(full.Name)
	// etcd's clients recognise the error by its exact text, so only the details can name the group.
	refusal, err := status.Convert(rpctypes.ErrGRPCNoSpace).WithDetails(&errdetails.QuotaFailure{Violations: []*errdetails.QuotaFailure_Violation{{
		Subject:     controlplanes.GroupTag + full.Name,
		Description: fmt.Sprintf("the quota of group %s is used up; see \"pebbledash quota list\"", full.Name),
	}}})
	if err != nil {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	return nil, refusal.Err()
}

// tryReserve returns a reservation, or else an account that lacks room.
func (l *Limiter) tryReserve(shareOf ShareFunc) (r Reservation, full *account) {
	// Reserve only what fits, so that a storm of refused writes takes no room from others.
	l.reserveMu.Lock()
	defer l.reserveMu.Unlock()
	for _, lim := range *l.limits.Load() {
		share := shareOf(lim.ID)
		if share == 0 {
			continue
		}
		if share >= l.roomBytes(lim) {
			r.Release()
			return nil, lim.account
		}
		lim.reservedBytes.Add(share)
		r = append(r, charge{lim.account, share})
	}
	return r, nil
}

// Quotas returns an entry for each group, and then for each stored quota whose group does not exist.
func (l *Limiter) Quotas() (all []*historypb.Quota) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, a := range l.accounts {
		q := &historypb.Quota{Prefix: controlplanes.GroupTag + a.Name, Origin: controlplanes.OriginBuiltIn}
		q.UsedBytes, q.UnsetQuotaBytes = l.measure(limit{a, a.unsetBytes})
		q.QuotaBytes = q.UnsetQuotaBytes
		if bytes, ok := l.stored[a.Name]; ok {
			q.QuotaBytes = bytes
			q.Origin = controlplanes.OriginCommand
		} else if a.unsetBytes > 0 {
			q.Origin = controlplanes.OriginFlag
		}
		all = append(all, q)
	}
	for _, name := range slices.Sorted(maps.Keys(l.stored)) {
		if !l.Has(name) {
			all = append(all, &historypb.Quota{Prefix: controlplanes.GroupTag + name, QuotaBytes: l.stored[name], Origin: controlplanes.OriginCommand})
		}
	}
	return all
}

// Has reports whether the cluster has a group of the given name.
func (l *Limiter) Has(group string) bool {
	_, ok := l.cfg.Routes.Lookup(group)
	return ok
}
