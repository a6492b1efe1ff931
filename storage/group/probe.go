package group

import "go.etcd.io/raft/v3/raftpb"

// minProbeBytes is the size from which an append is not repeated in full.
const minProbeBytes = 16 << 10

// probes keeps raft from flooding a thin link. While a leader does not know where a follower's log ends, it repeats its
// last append whenever the follower answers a heartbeat. Heartbeats overtake appends, so the copies would pile up.
//
// The map holds the last large append to each follower that has not answered since. Only the group's loop uses it.
type probes map[uint64]probe

type probe struct{ term, index uint64 }

// trim removes the entries from an append that repeats an unanswered one. If the first one was lost, the answer to the
// empty append makes raft send the entries again.
func (ps probes) trim(m *raftpb.Message) {
	bytes := 0
	for _, e := range m.GetEntries() {
		bytes += len(e.GetData())
	}
	if bytes < minProbeBytes {
		return
	}
	p := probe{m.GetTerm(), m.GetIndex()}
	if ps[m.GetTo()] == p {
		m.Entries = nil
	}
	ps[m.GetTo()] = p
}
