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

// reach says how far this member is: the index of each group that it has applied, in the
// order of their ids; nothing if it can't be the sequencer. Part of the protocol between members.
func (m *Member) reach() []byte {
	if !m.isInAll() || m.isRestored() {
		return nil
	}
	var out []byte
	for _, r := range m.replicas {
		out = binary.AppendUvarint(out, r.AppliedIndex())
	}
	return out
}

// isRestored says whether a snapshot is coming, or being put into the state.
func (m *Member) isRestored() bool {
	for _, r := range m.replicas {
		if r.taking.Load() > 0 || r.Restoring() > 0 {
			return true
		}
	}
	return false
}

// canBeSequencer says whether another member could be the sequencer soon: it has nearly everything that this
// one has, and is not stopping.
func (m *Member) canBeSequencer(ctx context.Context, id uint64) bool {
	if m.isLeaving(id) {
		return false
	}
	for _, r := range m.replicas {
		if r.laggards.lacks(id, r.Status().Term) {
			return false
		}
	}
	// One that is slow to answer, behind a busy link perhaps, would be slow to be the sequencer.
	ctx, cancel := context.WithTimeout(ctx, m.cfg.electionTimeout())
	defer cancel()
	reply, err := m.peers.Call(ctx, id, methodReach, nil)
	if err != nil {
		// One that answers and knows no such question is of an older version.
		var remote *peer.RemoteError
		return errors.As(err, &remote)
	}
	for _, r := range m.replicas {
		index, n := binary.Uvarint(reply)
		if n <= 0 || index+group.MaxLeadLag < r.AppliedIndex() {
			return false
		}
		reply = reply[n:]
	}
	return true
}

// isBehind says whether this member could not be the sequencer soon, as far as it knows.
func (m *Member) isBehind() bool {
	for i := range m.replicas {
		if m.lagsIn(i) {
			return true
		}
	}
	return m.isRestored()
}

// lagsIn says whether this member lacks much of what the sequencer has had applied in the
// group at a place.
func (m *Member) lagsIn(i int) bool {
	p := m.promised.Load()
	return p != nil && m.replicas[i].AppliedIndex()+group.MaxLeadLag < p.Indexes[i]
}
