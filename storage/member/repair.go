package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
)

// RepairOf returns the status of another member that waits for its repair. The step is NoRepair for all others.
func (m *Member) RepairOf(id uint64) RepairStatus { return m.gate.RepairOf(id) }

// CheckQuorumLost asks the other members, and returns an error unless the cluster cannot elect a leader.
func (m *Member) CheckQuorumLost(ctx context.Context) error { return m.gate.CheckQuorumLost(ctx) }

// A Concern is a fault of the set-up with which a member can run.
type Concern = datadir.Concern

// Concerns returns what is wrong with the member's directories. The caller must not modify the result.
func (m *Member) Concerns() []Concern {
	all := m.concerns
	if c := m.joinConcern.Load(); c != nil {
		all = append([]Concern{*c}, all...)
	}
	if c, ok := m.gate.OldMemberConcern(); ok {
		all = append([]Concern{c}, all...)
	}
	return all
}

// TryFileSystem calls [datadir.TryFileSystem].
func TryFileSystem(flag, dir string, isLog bool) ([]Concern, error) {
	return datadir.TryFileSystem(flag, dir, isLog)
}

// A RepairPermit describes the repair that an operator allows.
type RepairPermit = membership.Permit

// ErrCannotPermit is wrapped by each error of [Member.PermitRepair] that a retry does not cure.
var ErrCannotPermit = membership.ErrCannotPermit

// PermitRepair allows one repair of the member with the given name or ID, at the place where it has last refused to start.
func (m *Member) PermitRepair(ctx context.Context, name string, isDryRun bool) (RepairPermit, error) {
	return m.permits.Permit(ctx, name, isDryRun)
}
