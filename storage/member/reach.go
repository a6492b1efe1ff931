package member

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// Who leads core is to be the sequencer, and can't before it has applied its fences in every group
// (docs/protocol.md, 3). One that lags in any of them, or is being restored, would have
// everybody wait for it. So it is given no lead, and leaves elections to others for a while.

// serveReach says how far this member is: the index of each group that it has applied, in the
// order of their ids; nothing if it can't be the sequencer. Part of the protocol between members.
func (ho *handover) serveReach() []byte {
	if !ho.backend.hasAllReplicas() || ho.backend.isRestoring() {
		return nil
	}
	var out []byte
	for _, r := range ho.backend.replicas {
		out = binary.AppendUvarint(out, r.AppliedIndex())
	}
	return out
}

// canBeSequencer says whether another member could be the sequencer soon: it has nearly everything that this
// one has, and is not stopping.
func (ho *handover) canBeSequencer(ctx context.Context, id uint64) bool {
	if ho.network.isLeaving(id) {
		return false
	}
	for _, r := range ho.backend.replicas {
		if r.laggards.lacks(id, r.Status().Term) {
			return false
		}
	}
	// One that is slow to answer, behind a busy link perhaps, would be slow to be the sequencer.
	ctx, cancel := context.WithTimeout(ctx, ho.cfg.electionTimeout())
	defer cancel()
	reply, err := ho.network.peers.Call(ctx, id, methodReach, nil)
	if err != nil {
		// One that answers and knows no such question is of an older version.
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
