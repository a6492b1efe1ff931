package member

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
)

// load reads the members from core's state, and connects to them. Once no local group lists a removed member as a
// replica, load refuses that member's connections. The refusal makes the removed member stop, after which no group can
// get its vote or its commit index. So before the refusal, the removal must be durable here in every group.
func (ms *membership) load() error {
	ms.loading.Lock()
	defer ms.loading.Unlock()
	members, ids, err := StoredMembers(ms.backend.core.store)
	if err != nil {
		return err
	}
	removed := map[uint64]bool{}
	for _, id := range ids {
		removed[id] = true
	}
	needed, err := ms.needed(removed)
	if err != nil {
		return err
	}
	refused := maps.Clone(removed)
	maps.DeleteFunc(refused, func(id uint64, _ bool) bool { return needed[id] })
	ms.mu.Lock()
	news := len(removed) > len(ms.removed)
	refuses := slices.ContainsFunc(ids, func(id uint64) bool { return refused[id] && !ms.refused[id] })
	ms.mu.Unlock()
	// Flush only when a removed member is about to be refused for the first time. An earlier flush would drop the
	// member's row from core's state on disk while a group may still need the member. After a restart, that group could
	// not reach the member without the row.
	if refuses {
		if err := ms.backend.flushState(); err != nil {
			return err
		}
	}
	ms.mu.Lock()
	ms.members, ms.removed, ms.refused = members, removed, refused
	ms.mu.Unlock()
	if ms.network.peers != nil {
		for id := range refused {
			ms.network.peers.RemovePeer(id)
		}
		for _, info := range members {
			if info.ID != ms.id.MemberID {
				ms.network.peers.SetPeer(info.ID, info.PeerURLs)
			}
		}
	}
	switch {
	case !removed[ms.id.MemberID]:
	case len(members) == 0:
		ms.fail(ErrRemoved)
	case news:
		ms.cfg.Logger.Info("this member was removed from the cluster; it will stop once another member confirms the removal")
	}
	return nil
}

// needed returns the removed members that are still replicas of a group, according to the local state. If this
// member is not a voter, it returns all removed members, because a voter that has lost power may need them to
// learn of the removal.
func (ms *membership) needed(removed map[uint64]bool) (map[uint64]bool, error) {
	all := map[uint64]bool{}
	for _, r := range ms.backend.replicas {
		row, err := r.store.ConfState()
		if err != nil {
			return nil, err
		}
		replicas, err := group.DecodeReplicas(row)
		if err != nil {
			return nil, err
		}
		for id := range removed {
			if replicas.Has(id) || !slices.Contains(replicas.Voters, ms.id.MemberID) {
				all[id] = true
			}
		}
	}
	return all, nil
}

// refusesAll reports whether all removed members are refused. It waits for a running call of load, because that call
// may have read a group's replicas before they changed.
func (ms *membership) refusesAll() bool {
	ms.loading.Lock()
	defer ms.loading.Unlock()
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return len(ms.refused) == len(ms.removed)
}

// isRemoved reports whether id is a former member.
func (ms *membership) isRemoved(id uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.removed[id]
}

// isRefused reports whether id is a former member that may not connect.
func (ms *membership) isRefused(id uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.refused[id]
}
