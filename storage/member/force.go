package member

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// forceNewCluster implements --force-new-cluster. It removes all other members by appending configuration changes to
// every group's log. Entries past the local commit index are kept if the old cluster may have acknowledged them to a
// client. It returns the members that it has removed. isFlag is not set for the request of "members recover".
func (m *Member) forceNewCluster(ctx context.Context, isFlag bool) (former []uint64, err error) {
	if !m.cfg.ForceNewCluster {
		return nil, nil
	}
	if len(m.env.ID.Voters) > 1 && m.replicas.Core.Log.IsUnused() && m.replicas.Origin == identity.EmptyOrigin() {
		// The disk may have been wiped. The flag would then replace the cluster's data with an empty store.
		return nil, errNeverReplicated
	}
	_, removed, err := StoredMembers(m.replicas.Core.Store)
	if err != nil {
		return nil, err
	}
	if slices.Contains(removed, m.env.ID.MemberID) {
		return nil, m.dir.WithCopies(errCannotForceNewCluster)
	}
	others := make([][]uint64, len(m.replicas.All))
	stored := make([]sequencer.StoredReplica, len(m.replicas.All))
	isOnlyMember := true
	for i, r := range m.replicas.All {
		stored[i] = sequencer.StoredReplica{Log: r.Log, Store: r.Store}
		others[i], err = r.Log.OtherReplicas(m.env.ID.MemberID, r.Store)
		if errors.Is(err, group.ErrNoReplica) {
			return nil, m.dir.WithCopies(errCannotForceNewCluster)
		}
		if err != nil {
			return nil, err
		}
		isOnlyMember = isOnlyMember && len(others[i]) == 0
	}
	if isFlag && !isOnlyMember {
		if wasForced, err := m.dir.WasForced(); err != nil || wasForced {
			return nil, cmp.Or(err, errForgottenForce)
		}
	}
	found, err := sequencer.FindAbandoned(ctx, stored)
	if err != nil {
		return nil, err
	}
	// Fail if this member has part of a multi-group transaction, but lacks core's entry for it. We have not modified
	// any log yet, so the member can still rejoin its old cluster after this failure.
	if found.MissingDecision > 0 {
		return nil, errHalfRestored
	}
	abandoned := found.FirstAbandoned
	newestEpoch := found.NewestEpoch
	if found.Unverified {
		m.cfg.Logger.Warn("cannot verify that this member has all parts of the last change that spans several raft groups: " +
			"its revision has been compacted")
	}
	// Epoch numbers must increase, and they are taken from core's raft term. If this member missed an election in core,
	// core's term here may be lower than the newest epoch in another group. Raise the term in that case.
	hard, _, _ := m.replicas.Core.Log.InitialState()
	mustRaiseTerm := hard.GetTerm() < newestEpoch
	if isOnlyMember && !mustRaiseTerm {
		m.cfg.Logger.Warn("--force-new-cluster has no effect, because the cluster has no other members; remove the flag")
		return nil, nil
	}
	// The other members may have had later writes.
	if err := m.dir.RequestRaise(0); err != nil {
		return nil, err
	}
	// Change the core group last. Otherwise this member could make itself the sequencer before all groups are changed.
	for i, r := range slices.Backward(m.replicas.All) {
		if len(others[i]) == 0 && abandoned[i] == 0 && !mustRaiseTerm {
			continue
		}
		lastToKeep, _ := r.Log.LastIndex()
		if abandoned[i] > 0 {
			lastToKeep = abandoned[i] - 1
			m.cfg.Logger.Warn("discarding unacknowledged writes that a later leader did not keep",
				"group", r.Name, "first_index", abandoned[i])
		}
		if err := r.Log.MakeSole(m.env.ID.MemberID, others[i], lastToKeep, newestEpoch); err != nil {
			return nil, err
		}
	}
	m.cfg.Logger.Warn("this member is now the only member of its cluster; " +
		"before you start a former member, move its data directory away and add it to the cluster again")
	if isFlag {
		m.cfg.Logger.Warn("remove --force-new-cluster before the next start")
	}
	return slices.Concat(others...), nil
}

// mightBeInOldCluster reports whether a peer might belong to the cluster from which --force-new-cluster split this
// member. The caller must refuse such a peer, because the two clusters' raft logs have diverged.
func (h handler) mightBeInOldCluster(id uint64) bool {
	m := h.m
	if !m.readiness.wasSequencer.Load() {
		// Suspect every peer for now, because the removal of the old members might not be applied yet.
		return true
	}
	// An unknown peer may have joined the old cluster while this member was down, so suspect it too. ID 0 is exempt,
	// because it marks an anonymous call, such as a request to join.
	_, isMember := identity.Find(m.Members(), id)
	return id != 0 && !isMember && !m.roster.IsRemoved(id)
}

// checkNotHalfRestored returns errHalfRestored if the groups of a single-voter cluster are inconsistent with each
// other. For example, --force-new-cluster can leave a transaction applied in only some groups.
//
// REQUIRES: all raft logs are fully applied, as they are at the start of an epoch.
func (m *Member) checkNotHalfRestored() error {
	if len(m.replicas.Core.Replicas().Voters) > 1 {
		return nil
	}
	decided, _, err := m.replicas.Core.Store.Decision()
	if err != nil {
		return err
	}
	for i, r := range m.replicas.All {
		switch partlyApplied, err := r.Store.IsPartlyApplied(); {
		case err != nil:
			return err
		case partlyApplied || m.completed[i].Load() > decided:
			return errHalfRestored
		}
	}
	if m.replicas.MaxCompacted() > m.replicas.Line.Current() {
		return errHalfRestored
	}
	return nil
}

// warnIfGroupLagged logs a warning if it finds signs that a group is missing changes after --force-new-cluster. This is
// not treated as an error, because this member may have the only copy of the data.
//
// Call it at the start of an epoch, before any request is evaluated.
func (m *Member) warnIfGroupLagged() error {
	if !m.cfg.ForceNewCluster {
		return nil
	}
	if m.seq.Local().HasRecovered() {
		// This member's replica of a group lacked the last multi-group change, so the sequencer had to complete the
		// change there. The replica may also lack the earlier changes on which that change was based.
		m.cfg.Logger.Warn("a raft group on this member lacked the last change that spans several groups, and might lack earlier " +
			"changes; stop the member and run pebbledash verify")
	}
	// Look for two signs that a group has missed changes. First, core has compacted at a revision that no group has
	// reached. Second, a group has keys that should have been deleted with their lease.
	lagged := m.compactions.Decided() > m.replicas.Line.Current()
	for _, r := range m.replicas.All[1:] {
		err := r.Store.AttachedLeases(func(id int64) error {
			if lagged || m.leases.Joined(id, r.GroupID) {
				return nil
			}
			keys, err := r.Store.AttachedKeys(m.env.StopCtx(), id, 1)
			lagged = len(keys) > 0
			return err
		})
		if err != nil {
			return err
		}
	}
	if lagged {
		m.cfg.Logger.Warn("a raft group on this member has missed changes, so some keys might never expire and " +
			"compactions might fail; to repair this, save a snapshot and restore it")
	}
	return nil
}

var errHalfRestored = errors.New("cannot use --force-new-cluster on this member: its raft groups are inconsistent " +
	"with each other; use the flag on another member, or restore a snapshot (pebbledash snapshot restore)")

var errForgottenForce = errors.New("cannot use --force-new-cluster: it is left from the last start, and would split this member " +
	"from those that have joined since; remove the flag; if they are lost too, then use \"pebbledash members recover\"")

var errNeverReplicated = errors.New("cannot use --force-new-cluster: this member has never received data, or its disk " +
	"was wiped; use the flag on another member, or restore a snapshot (pebbledash snapshot restore)")

var errCannotForceNewCluster = errors.New("cannot use --force-new-cluster: this member was removed from the cluster, " +
	"or was still joining or leaving; " +
	"use the flag on another member, or restore a snapshot (pebbledash snapshot restore)")
