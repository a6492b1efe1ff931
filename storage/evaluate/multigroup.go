package evaluate

import (
	"cmp"
	"slices"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MultiGroup evaluates multi-group requests in batches. It is not safe for concurrent use.
//
// A MultiGroup reads only the applied state of the groups. So before each batch, the caller must pause core and every
// group that the batch touches, and wait until these groups have no changes in flight. The groups must stay paused
// until the batch is applied.
type MultiGroup struct {
	stage
	router  Router
	effects []*groupBuilder
	// groupsByLease maps a lease ID to the list of groups that use the lease. It holds only the lists that this batch
	// has changed.
	groupsByLease map[int64][]mvcc.GroupID
}

// groupBuilder collects one group's share of a batch's effects.
type groupBuilder struct {
	group     mvcc.GroupID
	effects   *mvcc.Effects
	revisions []int64
}

// GroupEffects holds one group's share of the effects of a batch of multi-group requests.
type GroupEffects struct {
	Group   mvcc.GroupID
	Effects []byte
	// Revisions lists the main revisions of the changes, in increasing order. It may be empty.
	Revisions []int64
}

// NewMultiGroup returns a MultiGroup that evaluates requests against the given [Space].
func NewMultiGroup(space Space, cfg Config) *MultiGroup {
	m := &MultiGroup{router: space, groupsByLease: map[int64][]mvcc.GroupID{}, stage: stage{cfg: cfg, state: space}}
	m.init(m)
	return m
}

// Needs returns the groups that a request touches. It may be called concurrently.
func (m *MultiGroup) Needs(op Op) mvcc.GroupSet { return Needs(op, m.router, m.cfg.Leases) }

// Begin starts a batch.
//
// REQUIRES: the previous batch has been applied, or has been dropped for good.
func (m *MultiGroup) Begin() {
	m.reset()
	m.base = m.newest
	if m.cfg.CurrentRevision != nil {
		// NB: evaluate the batch at the highest revision that clients may see, because the answers will report this
		// revision. The groups that the batch touches have no newer changes.
		m.newest = m.cfg.CurrentRevision()
	}
	m.begin()
	m.effects = nil
	clear(m.groupsByLease)
}

// Len returns the current size of the batch's effects.
func (m *MultiGroup) Len() int {
	n := 0
	for _, p := range m.effects {
		n += len(p.effects.Bytes())
	}
	return n
}

// Groups is like Leases.Groups, but also reflects the requests evaluated so far. The caller must not modify the result.
func (m *MultiGroup) Groups(id int64) []mvcc.GroupID {
	if groups, ok := m.groupsByLease[id]; ok {
		return groups
	}
	return m.cfg.Leases.Groups(id)
}

// Seal ends the batch and returns its effects, sorted by group. Unchanged groups are omitted.
func (m *MultiGroup) Seal() []GroupEffects {
	slices.SortFunc(m.effects, func(a, b *groupBuilder) int { return cmp.Compare(a.group, b.group) })
	out := make([]GroupEffects, 0, len(m.effects))
	for _, p := range m.effects {
		if effects := p.effects.Bytes(); len(effects) > 0 {
			out = append(out, GroupEffects{p.group, effects, p.revisions})
		}
	}
	m.effects = nil
	return out
}

// mayAttach implements [scope].
func (m *MultiGroup) mayAttach(id int64) error {
	if !m.leaseExists(id) {
		return lease.ErrNotFound
	}
	return nil
}

// mayRevoke implements [scope].
func (m *MultiGroup) mayRevoke(int64) error { return nil }

func (m *MultiGroup) builderFor(g mvcc.GroupID) *groupBuilder {
	for _, p := range m.effects {
		if p.group == g {
			return p
		}
	}
	p := &groupBuilder{group: g, effects: mvcc.NewEffects(nil)}
	m.effects = append(m.effects, p)
	return p
}

// core returns the buffer for the core group's effects. It implements [scope].
func (m *MultiGroup) core() *mvcc.Effects { return m.builderFor(mvcc.CoreGroup).effects }

// change implements [scope].
func (m *MultiGroup) change(ch *change) {
	p := m.builderFor(m.router.Of(ch.key))
	m.setRevision(p, ch.main)
	ch.encode(p.effects)
	if id := ch.v.head.Lease; id != 0 && p.group != mvcc.CoreGroup {
		m.join(id, p.group)
	}
}

// grow implements [scope]. It does nothing, because it cannot tell which group's buffer needs the space.
func (m *MultiGroup) grow(int) {}

// setRevision sets the revision for a group's subsequent effects.
func (m *MultiGroup) setRevision(p *groupBuilder, main int64) {
	if len(p.revisions) == 0 && m.limits.MarksImports && m.cfg.Migrating != nil && m.cfg.Migrating() {
		p.effects.Imported()
	}
	// If this is the group's first revision in the batch, record the current time.
	if len(p.revisions) == 0 && m.cfg.Time != nil {
		if now := m.cfg.Time(); now != 0 {
			p.effects.Time(now)
		}
	}
	if n := len(p.revisions); n == 0 || p.revisions[n-1] != main {
		p.revisions = append(p.revisions, main)
		p.effects.Revision(main)
	}
}

// advanceRevision implements [scope]. It raises the revision through an effect in the core group, and changes no key.
func (m *MultiGroup) advanceRevision(main int64) { m.setRevision(m.builderFor(mvcc.CoreGroup), main) }

// join adds group g to core's list of the groups that use the lease.
func (m *MultiGroup) join(id int64, g mvcc.GroupID) {
	before := m.Groups(id)
	if slices.Contains(before, g) {
		return
	}
	m.groupsByLease[id] = append(slices.Clip(before), g)
	m.core().LeaseJoin(id, g)
}

// mayHoldLeaseKeys implements [scope].
func (m *MultiGroup) mayHoldLeaseKeys(id int64, g mvcc.GroupID) bool {
	return g == mvcc.CoreGroup || slices.Contains(m.Groups(id), g)
}

// revoked implements [scope]. It clears core's list of the groups that use the lease.
func (m *MultiGroup) revoked(id int64) {
	for _, g := range slices.Sorted(slices.Values(m.Groups(id))) {
		m.core().LeaseLeave(id, g)
	}
	m.groupsByLease[id] = nil
}
