package membership

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Load reads the member list from core's state, and connects to the members. It also blocks connections from former
// members, once every raft group has removed them.
func (ms *Roster) Load() error {
	ms.loadMu.Lock()
	defer ms.loadMu.Unlock()
	members, ids, err := StoredMembers(ms.replicas.Core.Store)
	if err != nil {
		return err
	}
	removed := map[uint64]bool{}
	for _, id := range ids {
		removed[id] = true
	}
	needed, err := ms.stillNeeded(removed)
	if err != nil {
		return err
	}
	refused := maps.Clone(removed)
	maps.DeleteFunc(refused, func(id uint64, _ bool) bool { return needed[id] })
	ms.mu.Lock()
	hasNewRemoval := len(removed) > len(ms.removed)
	hasNewRefusal := slices.ContainsFunc(ids, func(id uint64) bool { return refused[id] && !ms.refused[id] })
	ms.mu.Unlock()
	// We are about to refuse connections from a removed member, and that member will then shut down. Flush the removal
	// to disk first. Otherwise we could forget the removal in a crash, and wait forever for that member's vote.
	if hasNewRefusal {
		if err := ms.flushState(); err != nil {
			return err
		}
	}
	ms.mu.Lock()
	ms.members = members
	ms.removed = removed
	ms.refused = refused
	ms.mu.Unlock()
	if ms.network.Peers() != nil {
		for id := range refused {
			ms.network.Peers().RemovePeer(id)
		}
		// The removal has deleted the member's address. If a group still needs its vote, it must call back.
		for id := range needed {
			isReplica := slices.ContainsFunc(ms.replicas.All, func(r *replica.Replica) bool { return r.Replicas().Has(id) })
			if isReplica && !ms.IsAbandoned(id) {
				ms.network.Peers().KeepPeer(id)
			}
		}
		for _, info := range members {
			if info.ID != ms.env.ID.MemberID && !ms.IsAbandoned(info.ID) {
				ms.network.Peers().SetPeer(info.ID, info.PeerURLs)
			}
		}
	}
	switch {
	case !removed[ms.env.ID.MemberID]:
	case len(members) == 0:
		ms.env.Fail(peerapi.ErrRemoved)
	case hasNewRemoval:
		ms.env.Logger.Info("this member was removed from the cluster; it will stop once another member confirms the removal")
	}
	return nil
}

// Reload is called when a group's replicas have changed. It calls Load unless that would change nothing.
func (ms *Roster) Reload(g mvcc.GroupID) error {
	if g != mvcc.CoreGroup && ms.refusesAll() {
		return nil
	}
	return ms.Load()
}

// stillNeeded returns the removed members whose votes a group might still need. They must be allowed to connect.
func (ms *Roster) stillNeeded(removed map[uint64]bool) (map[uint64]bool, error) {
	all := map[uint64]bool{}
	for _, r := range ms.replicas.All {
		row, err := r.Store.ConfState()
		if err != nil {
			return nil, err
		}
		replicas, err := group.DecodeReplicas(row)
		if err != nil {
			return nil, err
		}
		for id := range removed {
			// Until some voter has the removal on disk, a power loss could make all voters forget the removal. The
			// group could then need the removed member's vote again. If we are a voter, Load flushes the removal to
			// our own disk. If we are not a voter, we must assume that the vote is still needed.
			if replicas.Has(id) || !slices.Contains(replicas.Voters, ms.env.ID.MemberID) {
				all[id] = true
			}
		}
	}
	return all, nil
}

// refusesAll reports whether this member refuses connections from all removed members.
func (ms *Roster) refusesAll() bool {
	// Wait for any concurrent reload of the member list, because the reload may change the two sets compared below.
	ms.loadMu.Lock()
	defer ms.loadMu.Unlock()
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return len(ms.refused) == len(ms.removed)
}

// IsRemoved reports whether id is a former member.
func (ms *Roster) IsRemoved(id uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.removed[id]
}

// IsRefused reports whether id is a former member that must not connect.
func (ms *Roster) IsRefused(id uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.refused[id]
}

// IsAbandoned reports whether --force-new-cluster has removed the member with this ID, in this process.
func (ms *Roster) IsAbandoned(id uint64) bool { return slices.Contains(ms.abandoned, id) }
