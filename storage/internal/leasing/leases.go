package leasing

import (
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Leases is this member's in-memory view of all leases. It also tracks which groups hold keys of each lease
// (docs/protocol.md, section 7). It implements evaluate.Leases.
type Leases struct {
	*lease.Lessor
	replicas *replica.Set
	journal  journal

	mu            sync.RWMutex // guards the map below; no other lock is taken while it is held
	groupsByLease map[int64][]mvcc.GroupID
}

// Open loads the leases from core's state. reg may be nil.
func Open(env *node.Env, replicas *replica.Set, reg prometheus.Registerer) (*Leases, error) {
	l := &Leases{
		Lessor:   lease.New(lease.Config{Clock: env.Clock, MaxSilence: maxSilence(env), Registerer: reg}),
		replicas: replicas,
	}
	if err := l.Reload(); err != nil {
		return nil, err
	}
	return l, nil
}

// Reload reloads all leases from core's state.
func (l *Leases) Reload() error {
	core := l.replicas.Core.Store
	l.journal.reset()
	exists := map[int64]bool{}
	err := core.Leases(func(id, ttl, remaining int64) {
		exists[id] = true
		l.Load(id, ttl, remaining)
	})
	if err != nil {
		return err
	}
	for _, id := range l.Leases() {
		if !exists[id] {
			l.Revoked(id)
		}
	}
	groupsByLease := map[int64][]mvcc.GroupID{}
	if err := core.Joins(func(id int64, g mvcc.GroupID) { groupsByLease[id] = append(groupsByLease[id], g) }); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.groupsByLease = groupsByLease
	return nil
}

// Applied is called after the core group has applied lease changes. It updates the in-memory view.
func (l *Leases) Applied(changes []mvcc.LeaseChange) {
	for _, c := range changes {
		switch c.Kind {
		case mvcc.LeaseGranted:
			l.Granted(c.ID, c.TTL)
		case mvcc.LeaseRevoked:
			l.Revoked(c.ID)
		case mvcc.LeaseCheckpointed:
			l.Checkpointed(c.ID, c.Remaining)
		case mvcc.LeaseJoined, mvcc.LeaseLeft:
			l.updateGroups(c)
		}
		l.journalChange(c)
	}
}

func (l *Leases) updateGroups(c mvcc.LeaseChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	groups := slices.DeleteFunc(slices.Clone(l.groupsByLease[c.ID]), func(g mvcc.GroupID) bool { return g == c.Group })
	if c.Kind == mvcc.LeaseJoined {
		groups = append(groups, c.Group)
	}
	if len(groups) == 0 {
		delete(l.groupsByLease, c.ID)
		return
	}
	l.groupsByLease[c.ID] = groups
}

// Joined implements evaluate.Leases.
func (l *Leases) Joined(id int64, g mvcc.GroupID) bool { return slices.Contains(l.Groups(id), g) }

// Groups returns the groups, other than core, that are allowed to attach keys to the lease. It implements
// evaluate.Leases. The caller must not modify the result.
func (l *Leases) Groups(id int64) []mvcc.GroupID {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.groupsByLease[id]
}

// GroupsOf returns the groups that a request touches.
func (l *Leases) GroupsOf(op evaluate.Op) mvcc.GroupSet {
	return evaluate.Needs(op, l.replicas.Space, l)
}
