package controlplanes

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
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
	quotaBytes int64
	// writtenBytes is the size of all published changes.
	writtenBytes atomic.Int64
	// offsetBytes is the stored size minus writtenBytes, as of the last measurement.
	offsetBytes                atomic.Int64
	changes, requests, refused atomic.Int64
	requestsPerMinute          atomic.Int64
	// sampledRequests is the count of requests when the rate was last updated. Only Meter.Run uses it.
	sampledRequests int64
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
	quotas Quotas
	// missedEvents is set if changes have bypassed Publish since the last measurement.
	missedEvents atomic.Bool

	mu  sync.Mutex // serializes the writers of set. No other lock is taken while it is held
	set atomic.Pointer[accountSet]
}

// NewMeter returns a Meter. Its sizes are complete only once [Meter.Run] has measured the store.
func NewMeter(planes *route.Planes, quotas Quotas, next revline.Sink) *Meter {
	m := &Meter{next: next, planes: planes, quotas: quotas}
	m.set.Store(&accountSet{planesVersion: -1})
	return m
}

// accounts returns an account for each known control plane, by root.
func (m *Meter) accounts() map[string]*account {
	if s := m.set.Load(); s.planesVersion == m.planes.Version() {
		return s.byRoot
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old, s := m.set.Load(), &accountSet{map[string]*account{}, m.planes.Version()}
	if old.planesVersion == s.planesVersion {
		return old.byRoot
	}
	for _, p := range m.planes.All() {
		s.byRoot[p.Root()] = cmp.Or(old.byRoot[p.Root()], &account{prefix: p, quotaBytes: m.quotas.of(p)})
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
		}
	}
}

// CountRequest counts a request for the given key.
func (m *Meter) CountRequest(key []byte) {
	if a := m.accountOf(key); a != nil {
		a.requests.Add(1)
	}
}

// Admits reports whether a write of the given size fits the quota of each control plane in which it may put a key.
func (m *Meter) Admits(op evaluate.Op, bytes int64) bool {
	return len(m.quotas) == 0 || m.fullAccount(op, bytes) == nil
}

// CountRefusal counts a refused write, if a control plane's quota is a reason.
func (m *Meter) CountRefusal(op evaluate.Op, bytes int64) {
	if a := m.fullAccount(op, bytes); a != nil {
		a.refused.Add(1)
	}
}

// fullAccount returns an account that has no room for a write, or nil.
func (m *Meter) fullAccount(op evaluate.Op, bytes int64) *account {
	switch op := op.(type) {
	case *evaluate.Put:
		if a := m.accountOf(op.Key); a != nil && a.quotaBytes > 0 && a.bytes()+bytes > a.quotaBytes {
			return a
		}
	case *evaluate.Txn:
		for _, branch := range [...][]evaluate.Op{op.Success, op.Failure} {
			for _, inner := range branch {
				if a := m.fullAccount(inner, bytes); a != nil {
					return a
				}
			}
		}
	}
	return nil
}

// Usage returns the usage of the control planes, the largest first.
func (m *Meter) Usage() (all []Usage) {
	accounts := m.accounts()
	for _, a := range accounts {
		// Leave out an unused --etcd-prefix, and control planes that were deleted.
		if n := a.bytes(); n > 0 || len(accounts) == 1 {
			all = append(all, Usage{a.prefix, n, a.quotaBytes, a.changes.Load(), a.requests.Load(), a.refused.Load(), a.requestsPerMinute.Load()})
		}
	}
	slices.SortFunc(all, func(a, b Usage) int { return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Prefix, b.Prefix)) })
	return all
}
