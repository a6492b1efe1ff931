package member

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// This file keeps a lagging member from becoming the sequencer, because all requests would have to wait until that
// member has caught up (docs/protocol.md, section 3). The other members do not transfer core's leadership to a lagging
// member, and a lagging member waits longer than usual before it starts an election.

// serveAppliedIndexes tells a peer how far this member has caught up. It returns each group's applied index, ordered by
// group ID, or nil if this member is unfit to become the sequencer. The encoding is part of the peer protocol.
func (ho *handover) serveAppliedIndexes() []byte {
	if !ho.backend.hasAllReplicas() || ho.backend.isRestoring() {
		return nil
	}
	var out []byte
	for _, r := range ho.backend.replicas {
		out = binary.AppendUvarint(out, r.AppliedIndex())
	}
	return out
}

// canBeSequencer reports whether another member is nearly caught up and is not stopping.
func (ho *handover) canBeSequencer(ctx context.Context, id uint64) bool {
	if ho.network.isLeaving(id) {
		return false
	}
	for _, r := range ho.backend.replicas {
		if r.laggards.needsSnapshot(id, r.Status().Term) {
			return false
		}
	}
	// Limit the wait, because a member that is slow to reply would be a slow sequencer.
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	reply, err := ho.network.peers.Call(ctx, id, methodAppliedIndexes, nil)
	if err != nil {
		// A member that runs an older release rejects this call. Assume that such a member can be the sequencer.
		_, refused := errors.AsType[*peer.RemoteError](err)
		return refused
	}
	for _, r := range ho.backend.replicas {
		index, n := binary.Uvarint(reply)
		if n <= 0 || index+group.MaxLeadLag < r.AppliedIndex() {
			return false
		}
		reply = reply[n:]
	}
	return true
}
