package member

import (
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
)

// load reads the members from core's state, and connects to them. It also makes this member refuse connections from
// each removed member, unless a local group still needs that member (see stillNeeded).
func (ms *membership) load() error {
	ms.loadMu.Lock()
	defer ms.loadMu.Unlock()
	members, ids, err := StoredMembers(ms.backend.core.store)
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
	news := len(removed) > len(ms.removed)
	refuses := slices.ContainsFunc(ids, func(id uint64) bool { return refused[id] && !ms.refused[id] })
	ms.mu.Unlock()
	// Flush the state just before refusing a removed member's connections, so that the removal is durable in every
	// group. A refused member stops, and can no longer help any group to commit the removal.
	//
	// Do not flush while a group still needs the removed member. The flush would also make the deletion of the member's
	// address durable. After a restart, the group could then no longer reach that member.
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

// stillNeeded returns the removed members that must still be allowed to connect. A removed member is needed while any
// group's raft configuration on this member lists it. If this member is not a voter, all removed members count as
// needed.
func (ms *membership) stillNeeded(removed map[uint64]bool) (map[uint64]bool, error) {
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
			// A member that is not a voter treats every removed member as still needed. It cannot tell whether the
			// removal is durable on any voter, because it can flush only its own state. After a power loss, the voters
			// could forget the removal and need the removed member's vote again.
			if replicas.Has(id) || !slices.Contains(replicas.Voters, ms.id.MemberID) {
				all[id] = true
			}
		}
	}
	return all, nil
}

// refusesAll reports whether this member refuses connections from all removed members.
func (ms *membership) refusesAll() bool {
	// Wait for any running ms.load to finish. If that load has read an outdated raft configuration, it may leave a
	// removed member out of ms.refused. refusesAll must then return false, so that the caller loads the members again.
	ms.loadMu.Lock()
	defer ms.loadMu.Unlock()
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

// isRefused reports whether id is a former member that must not connect.
func (ms *membership) isRefused(id uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.refused[id]
}
