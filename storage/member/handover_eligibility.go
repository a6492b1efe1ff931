package member

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// The leader of the core group becomes the sequencer, but must first catch up in every group. All requests wait
// meanwhile (docs/protocol.md, 3). So a member should not lead the core group while it lags in any group or is
// receiving a snapshot. Leadership is not transferred to such a member, and the member delays its own campaigns.

// serveAppliedIndexes returns the applied index of each group, ordered by group ID. If this member cannot be the
// sequencer, serveAppliedIndexes returns nil. The encoding is part of the protocol between members.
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

// canBeSequencer reports whether another member could become the sequencer soon: it has applied nearly everything
// that this member has applied, and is not stopping.
func (ho *handover) canBeSequencer(ctx context.Context, id uint64) bool {
	if ho.network.isLeaving(id) {
		return false
	}
	for _, r := range ho.backend.replicas {
		if r.laggards.needsSnapshot(id, r.Status().Term) {
			return false
		}
	}
	// Reject a member that does not reply within an election timeout. Such a member may have a busy network link, and
	// would be a slow sequencer.
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	reply, err := ho.network.peers.Call(ctx, id, methodAppliedIndexes, nil)
	if err != nil {
		// A member that runs an older release rejects the peer RPC methodAppliedIndexes with a RemoteError. Assume that
		// such a member can take over.
		var remote *peer.RemoteError
		return errors.As(err, &remote)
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
