package controlplanes

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Usage is the size and the load of one control plane. The counts begin at the member's start.
type Usage struct {
	Prefix route.Prefix
	// Bytes is the size of all versions that no compaction has freed.
	Bytes int64
	// QuotaBytes is 0 if there is no quota.
	QuotaBytes int64
	// Changes counts the puts and deletes in the whole cluster, apart from bulk deletes.
	Changes int64
	// Requests counts the reads and writes that this member has received.
	Requests int64
	// Refused counts the writes that this member has refused because of the quota.
	Refused int64
	// RequestsPerMinute is the recent growth of Requests.
	RequestsPerMinute int64
}

// account holds the counters of one control plane.
type account struct {
	prefix     route.Prefix
	quotaBytes atomic.Int64
	// overrunBytes is a size that the control plane has reached without its headroom: through writes in flight, or before
	// the quota applied. If it exceeds the quota, the headroom begins there.
	overrunBytes atomic.Int64
	// reservedBytes is the size of the writes in flight that hold a Reservation.
	reservedBytes atomic.Int64
	// writtenBytes is the size of all published changes.
	writtenBytes atomic.Int64
	// offsetBytes is the stored size minus writtenBytes, as of the last measurement.
	offsetBytes                atomic.Int64
	changes, requests, refused atomic.Int64
	requestsPerMinute          atomic.Int64
	// sampledRequests is the count of requests when the rate was last updated. Only Meter.Run uses it.
	sampledRequests int64
	// isMeasured is set after the first measurement. Only Meter.Run uses it.
	isMeasured bool
}

func (a *account) bytes() int64 { return max(0, a.offsetBytes.Load()+a.writtenBytes.Load()) }

// accountSet is an immutable set of accounts.
type accountSet struct {
	// byRoot is keyed by route.Prefix.Root.
	byRoot        map[string]*account
	planesVersion int64
}

// A Meter counts the changes of each control plane, and passes them on to another [revline.Sink].
type Meter struct {
	next   revline.Sink
	planes *route.Planes
	// flagQuotas is the value of --control-plane-quota-bytes.
	flagQuotas Quotas
	// quotas holds flagQuotas, overridden by storedQuotas.
	quotas atomic.Pointer[Quotas]
	// missedEvents is set if changes have bypassed Publish since the last measurement.
	missedEvents atomic.Bool

	reserveMu sync.Mutex // makes the check and the growth of reservedBytes atomic. No other lock is taken while it is held

	// mu guards storedQuotas, and serializes the writers of set and quotas. Its holder may read a table of records.
	mu           sync.Mutex
	storedQuotas Quotas
	set          atomic.Pointer[accountSet]
}

// NewMeter returns a Meter. Its sizes are complete only once [Meter.Run] has measured the store.
func NewMeter(planes *route.Planes, quotas Quotas, next revline.Sink) *Meter {
	m := &Meter{next: next, planes: planes, flagQuotas: quotas}
	m.quotas.Store(&quotas)
	m.set.Store(&accountSet{planesVersion: -1})
	return m
}

func (m *Meter) hasQuotas() bool { return len(*m.quotas.Load()) > 0 }

// accounts returns an account for each known control plane, by root.
func (m *Meter) accounts() map[string]*account {
	if s := m.set.Load(); s.planesVersion == m.planes.Version() {
		return s.byRoot
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.set.Load()
	s := &accountSet{map[string]*account{}, m.planes.Version()}
	if old.planesVersion == s.planesVersion {
		return old.byRoot
	}
	for _, p := range m.planes.All() {
		a := cmp.Or(old.byRoot[p.Root()], &account{prefix: p})
		a.quotaBytes.Store(m.quotas.Load().of(p))
		s.byRoot[p.Root()] = a
	}
	m.set.Store(s)
	return s.byRoot
}

// accountOf returns the account of a key's control plane, or nil.
func (m *Meter) accountOf(key []byte) *account { return m.accounts()[string(m.planes.RootOf(key))] }

// Publish implements revline.Sink.
func (m *Meter) Publish(events []*mvccpb.Event, closedRev int64) {
	m.count(events)
	m.next.Publish(events, closedRev)
}

// PublishBulk implements revline.Sink.
func (m *Meter) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	m.count(events)
	m.next.PublishBulk(events, spans, revision)
}

// Restored implements revline.Sink.
func (m *Meter) Restored(revision int64) {
	m.missedEvents.Store(true)
	m.next.Restored(revision)
}

func (m *Meter) count(events []*mvccpb.Event) {
	for _, e := range events {
		m.planes.Observe(e.Kv.Key)
		if a := m.accountOf(e.Kv.Key); a != nil {
			a.changes.Add(1)
			a.writtenBytes.Add(mvcc.ApproximateBytes(e.Kv.Key, e.Kv.Value))
			if quota := a.quotaBytes.Load(); quota > 0 && a.bytes() > quota && e.Type == mvccpb.PUT && m.headroomOf(e.Kv.Key, e.Kv.Value, e.Kv.Version > 1) == noHeadroom {
				a.overrunBytes.Store(a.bytes())
			}
		}
	}
}

// CountRequest counts a request for the given key.
func (m *Meter) CountRequest(key []byte) {
	if a := m.accountOf(key); a != nil {
		a.requests.Add(1)
	}
}

// Usage returns the usage of the control planes, the largest first.
func (m *Meter) Usage() (all []Usage) {
	accounts := m.accounts()
	for _, a := range accounts {
		// Leave out an unused --etcd-prefix, and control planes that were deleted.
		if n := a.bytes(); n > 0 || len(accounts) == 1 {
			all = append(all, Usage{a.prefix, n, a.quotaBytes.Load(), a.changes.Load(), a.requests.Load(), a.refused.Load(), a.requestsPerMinute.Load()})
		}
	}
	slices.SortFunc(all, func(a, b Usage) int { return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Prefix, b.Prefix)) })
	return all
}
