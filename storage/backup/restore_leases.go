package backup

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leaseSet tracks the leases while a restore applies change sets.
type leaseSet struct {
	// live holds the leases that exist at the end of the last complete change set.
	live map[int64]mvcc.Lease
	// fallback is consulted if a restored key is attached to a lease that is missing from leaseSet.live. A lease can
	// be missing if the restore stops partway through a change set. It can also be missing if it was revoked after a
	// backup had read the keys, but before the backup read the leases.
	fallback map[int64]mvcc.Lease
}

// storedLeases returns the leases in a database, sorted by ID.
func storedLeases(db *engine.DB) ([]mvcc.Lease, error) {
	core, err := mvcc.Open(db, mvcc.CoreGroup)
	if err != nil {
		return nil, err
	}
	return core.AllLeases()
}

func newLeaseSet(initial []mvcc.Lease) *leaseSet {
	s := &leaseSet{live: map[int64]mvcc.Lease{}, fallback: map[int64]mvcc.Lease{}}
	s.apply(initial, true)
	return s
}

// apply updates the set with the given lease changes. If allLeases is true, the given leases replace all live leases.
func (s *leaseSet) apply(changes []mvcc.Lease, allLeases bool) {
	if allLeases {
		maps.Copy(s.fallback, s.live)
		clear(s.live)
	}
	for _, l := range changes {
		if l.TTL == RevokedTTL {
			s.addFallback(s.live[l.ID])
			delete(s.live, l.ID)
		} else {
			s.live[l.ID] = l
		}
	}
}

// addFallback adds l to s.fallback, unless l has no ID or is marked as revoked.
func (s *leaseSet) addFallback(l mvcc.Lease) {
	if l.ID != 0 && l.TTL != RevokedTTL {
		s.fallback[l.ID] = l
	}
}

func leasesOf(byID map[int64]mvcc.Lease) []mvcc.Lease { return slices.Collect(maps.Values(byID)) }
