package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// LeaseRenew resets a lease's TTL, and returns the new TTL in seconds. It may return lease.ErrNotFound.
func (m *Member) LeaseRenew(ctx context.Context, id int64) (int64, error) {
	ttls, err := m.LeaseRenewBatch(ctx, []int64{id})
	if err != nil {
		return 0, err
	}
	if ttls[0] == 0 {
		return 0, lease.ErrNotFound
	}
	return ttls[0], nil
}

// LeaseKeys returns the sorted keys of a lease. It reads only this member's state.
func (m *Member) LeaseKeys(id int64) ([][]byte, error) {
	if !m.env.Hold() {
		return nil, group.ErrStopped
	}
	defer m.env.Release()
	return m.replicas.Space.LeaseKeys(id)
}

// Leases returns the IDs of all leases. The sequencer sorts the leases by expiry. Other members sort them by ID.
//
// The read is normally linearizable, and leaves this member's records as recent. If no leader appears within two
// election timeouts, Leases falls back to the local list, which may be stale.
func (m *Member) Leases(ctx context.Context) ([]int64, error) {
	election, cancel := context.WithTimeout(ctx, 2*m.cfg.electionTimeout())
	defer cancel()
	_, err := m.reads.revision(election, mvcc.OnlyCore, false)
	if err != nil && (m.Leader() != 0 || errors.Is(err, group.ErrStopped)) {
		if _, err := m.reads.revision(ctx, mvcc.OnlyCore, false); err != nil {
			return nil, err
		}
	}
	return m.leases.Leases(), nil
}

// LeaseRenewBatch calls [leasing.Keeper.RenewBatch].
func (m *Member) LeaseRenewBatch(ctx context.Context, ids []int64) ([]int64, error) {
	return m.leaseKeeper.RenewBatch(ctx, ids)
}

// LeaseTimeToLive calls [leasing.Keeper.TimeToLive].
func (m *Member) LeaseTimeToLive(ctx context.Context, id int64, keys bool) (LeaseInfo, error) {
	return m.leaseKeeper.TimeToLive(ctx, id, keys)
}
