package member

import "encoding/binary"

const (
	// progressGroup is a dummy raft group ID that marks the messages of [Member.RequestProgress].
	// The value is part of the protocol between members.
	progressGroup = 0
	// maxProgressKeyBytes limits the length of the key passed to RequestProgress. That key is a resource's root key,
	// such as /registry/pods. The longest root keys have about 320 bytes.
	maxProgressKeyBytes = 1024
)

// RequestProgress asks the other voters to send progress notifications to the watches of a resource (see
// [Config.ProgressWanted]). It does not block, and the message may be lost.
func (m *Member) RequestProgress(key []byte, revision int64) {
	r := m.replicas.Core.Replicas()
	if m.network.Peers() == nil || r.Alone() || len(key) > maxProgressKeyBytes {
		return
	}
	// This encoding is part of the protocol between members.
	payload := append(binary.AppendUvarint(nil, uint64(revision)), key...)
	for _, id := range r.Voters { // Skip learners, because they serve no watches.
		if id != m.env.ID.MemberID {
			m.network.Peers().Send(id, progressGroup, payload, false)
		}
	}
}

func (h handler) serveProgress(payload []byte) {
	if revision, n := binary.Uvarint(payload); n > 0 && h.m.cfg.ProgressWanted != nil {
		h.m.cfg.ProgressWanted(payload[n:], int64(revision))
	}
}
