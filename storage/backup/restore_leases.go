package backup

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leaseSet holds the leases of a restore while it applies change sets.
type leaseSet struct {
	// live are the leases at the end of the last complete change set.
	live map[int64]mvcc.Lease
	// spare are the leases that were mentioned since the backup. A key whose lease is not in live gets it
	// from here. That happens if the moment is inside a segment. It also happens if the restore has missed
	// a grant: segments with the same revision are ordered by the members' clocks, which may differ.
	spare map[int64]mvcc.Lease
}

// storedLeases returns the leases in a database, sorted by ID.
func storedLeases(db *engine.DB) (all []mvcc.Lease, err error) {
	core, err := mvcc.Open(db, mvcc.CoreGroup)
	if err != nil {
		return nil, err
	}
	err = core.Leases(func(id, ttl, remaining int64) {
		all = append(all, mvcc.Lease{ID: id, TTL: ttl, Remaining: remaining})
	})
	return all, err
}

func newLeaseSet(initial []mvcc.Lease) *leaseSet {
	s := &leaseSet{live: map[int64]mvcc.Lease{}, spare: map[int64]mvcc.Lease{}}
	s.apply(initial, true)
	return s
}

// apply applies the leases of a complete change set. all is its ChangesHead.AllLeases.
func (s *leaseSet) apply(changes []mvcc.Lease, all bool) {
	if all {
		clear(s.live)
	}
	for _, l := range changes {
		if l.TTL == RevokedTTL {
			delete(s.live, l.ID)
		} else {
			s.live[l.ID] = l
		}
	}
}

// mention adds a lease to spare, unless it is revoked.
func (s *leaseSet) mention(l mvcc.Lease) {
	if l.ID != 0 && l.TTL != RevokedTTL {
		s.spare[l.ID] = l
	}
}

func leasesOf(byID map[int64]mvcc.Lease) []mvcc.Lease { return slices.Collect(maps.Values(byID)) }
