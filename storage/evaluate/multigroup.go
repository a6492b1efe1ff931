package evaluate

import (
	"cmp"
	"slices"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Space is the applied state of all groups, together with the mapping of keys to groups.
type Space interface {
	State
	Router
}

// MultiGroup evaluates batches of requests that span several groups. It is not safe for concurrent use.
//
// The core group, and every other group that a batch touches, must be on hold: they must have nothing in flight and
// evaluate no other requests. The caller must keep them on hold until the batch is applied.
type MultiGroup struct {
	stage
	router  Router
	effects []*groupBuilder
	// joined holds the changes that this batch has made to Leases.Groups. It maps the ID of each affected lease to its
	// new list of groups. As in Leases.Groups, the list omits the core group.
	joined map[int64][]mvcc.GroupID
}

// groupBuilder collects the effects of a batch on one group.
type groupBuilder struct {
	group     mvcc.GroupID
	effects   *mvcc.Effects
	revisions []int64
}

// GroupEffects holds the effects of a batch on one group.
type GroupEffects struct {
	Group   mvcc.GroupID
	Effects []byte
	// Revisions lists the main revisions of the changes, in increasing order. It is empty if the effects concern only
	// leases or a compaction.
	Revisions []int64
}

// NewMultiGroup returns a MultiGroup that evaluates requests against space.
func NewMultiGroup(space Space, cfg Config) *MultiGroup {
	c := &MultiGroup{router: space, joined: map[int64][]mvcc.GroupID{}, stage: stage{cfg: cfg, state: space}}
	c.init(c)
	return c
}

// Needs returns the groups that a request touches. It may be called concurrently.
func (c *MultiGroup) Needs(op Op) mvcc.GroupSet { return Needs(op, c.router, c.cfg.Leases) }

// Begin starts a batch. REQUIRES: the previous batch is applied or never will be.
func (c *MultiGroup) Begin() {
	c.reset()
	c.base = c.newest
	if c.cfg.Present != nil {
		// NB: start from the newest revision that clients can see, not from c.base. Any revisions between the two
		// belong to groups that this batch does not touch.
		c.newest = c.cfg.Present()
	}
	c.begin()
	c.effects = nil
	clear(c.joined)
}

// Len returns the current size of the batch's effects.
func (c *MultiGroup) Len() int {
	n := 0
	for _, p := range c.effects {
		n += len(p.effects.Bytes())
	}
	return n
}

// Groups is like Leases.Groups, but also reflects the requests evaluated so far. The caller must not modify the result.
func (c *MultiGroup) Groups(id int64) []mvcc.GroupID {
	if groups, ok := c.joined[id]; ok {
		return groups
	}
	return c.cfg.Leases.Groups(id)
}

// Seal ends the batch and returns its effects, sorted by group. Unchanged groups are omitted.
func (c *MultiGroup) Seal() []GroupEffects {
	slices.SortFunc(c.effects, func(a, b *groupBuilder) int { return cmp.Compare(a.group, b.group) })
	out := make([]GroupEffects, 0, len(c.effects))
	for _, p := range c.effects {
		if effects := p.effects.Bytes(); len(effects) > 0 {
			out = append(out, GroupEffects{p.group, effects, p.revisions})
		}
	}
	c.effects = nil
	return out
}

// mayAttach implements scope.
func (c *MultiGroup) mayAttach(id int64, _ []byte) error {
	if !c.leaseExists(id) {
		return lease.ErrNotFound
	}
	return nil
}

// mayRevoke implements scope.
func (c *MultiGroup) mayRevoke(int64) error { return nil }

func (c *MultiGroup) of(g mvcc.GroupID) *groupBuilder {
	for _, p := range c.effects {
		if p.group == g {
			return p
		}
	}
	p := &groupBuilder{group: g, effects: mvcc.NewEffects(nil)}
	c.effects = append(c.effects, p)
	return p
}

// core implements scope.
func (c *MultiGroup) core() *mvcc.Effects { return c.of(mvcc.CoreGroup).effects }

// change implements scope.
func (c *MultiGroup) change(ch *change) {
	p := c.of(c.router.Of(ch.key))
	c.setRevision(p, ch.main)
	ch.encode(p.effects)
	if id := ch.v.head.Lease; id != 0 && p.group != mvcc.CoreGroup {
		c.join(id, p.group)
	}
}

// grow implements scope. It does nothing: each group encodes its changes in its own buffer, and it is not yet known
// which buffers need the space.
func (c *MultiGroup) grow(int) {}

// setRevision sets the revision for the next effects that are added to p.
func (c *MultiGroup) setRevision(p *groupBuilder, main int64) {
	// If this is the first revision in p, precede it with a timestamp.
	if len(p.revisions) == 0 && c.cfg.Time != nil {
		if now := c.cfg.Time(); now != 0 {
			p.effects.Time(now)
		}
	}
	if n := len(p.revisions); n == 0 || p.revisions[n-1] != main {
		p.revisions = append(p.revisions, main)
		p.effects.Revision(main)
	}
}

// advanceRevision implements scope. It records an empty revision, one that changes no key, in the core group's effects.
func (c *MultiGroup) advanceRevision(main int64) { c.setRevision(c.of(mvcc.CoreGroup), main) }

// join records in the core group that group g may hold keys of the given lease. It does nothing if that is already
// recorded.
func (c *MultiGroup) join(id int64, g mvcc.GroupID) {
	before := c.Groups(id)
	if slices.Contains(before, g) {
		return
	}
	c.joined[id] = append(slices.Clip(before), g)
	c.core().LeaseJoin(id, g)
}

// mayHoldLeaseKeys implements scope.
func (c *MultiGroup) mayHoldLeaseKeys(id int64, g mvcc.GroupID) bool {
	return g == mvcc.CoreGroup || slices.Contains(c.Groups(id), g)
}

// revoked implements scope. It records in the core group that no group has keys attached to the lease any more.
func (c *MultiGroup) revoked(id int64) {
	for _, g := range slices.Sorted(slices.Values(c.Groups(id))) {
		c.core().LeaseLeave(id, g)
	}
	c.joined[id] = nil
}
