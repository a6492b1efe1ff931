package backup

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// leaseSet holds the leases of a restore while it applies change sets.
type leaseSet struct {
	// live holds the leases that exist at the end of the last complete change set.
	live map[int64]mvcc.Lease
	// spare holds the leases that change sets have mentioned or dropped since the backup. If a key's lease is not in
	// the map live, the restore takes it from the map spare. That happens if the moment to restore is inside a
	// segment, or if the lease was revoked while the last change set was read. It also happens if the restore has
	// missed a grant. A grant can be missed because segments that end at the same revision are ordered by the
	// members' clocks, which may differ.
	spare map[int64]mvcc.Lease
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
	s := &leaseSet{live: map[int64]mvcc.Lease{}, spare: map[int64]mvcc.Lease{}}
	s.apply(initial, true)
	return s
}

// apply applies the lease changes of a complete change set. The last argument is the set's ChangesHead.AllLeases.
func (s *leaseSet) apply(changes []mvcc.Lease, all bool) {
	if all {
		maps.Copy(s.spare, s.live)
		clear(s.live)
	}
	for _, l := range changes {
		if l.TTL == RevokedTTL {
			s.mention(s.live[l.ID])
			delete(s.live, l.ID)
		} else {
			s.live[l.ID] = l
		}
	}
}

// mention adds a lease to s.spare, unless the lease is revoked.
func (s *leaseSet) mention(l mvcc.Lease) {
	if l.ID != 0 && l.TTL != RevokedTTL {
		s.spare[l.ID] = l
	}
}

func leasesOf(byID map[int64]mvcc.Lease) []mvcc.Lease { return slices.Collect(maps.Values(byID)) }
