package member

import (
	"context"
	"encoding/json"

	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A summons tells whatever process listens at a member's peer URLs that it belongs to a cluster. An emptied member may
// know no peer, and may refuse their connections. The JSON is part of the protocol between members.
type summons struct {
	Cluster joinResponse `json:"cluster"`
	// To is the ID of the member that the sender means, or 0. Its successor may listen at the same URLs.
	To uint64 `json:"to"`
	// Seen is the receiver's newest mark that the sender remembers, or nil.
	Seen      *raftlog.Mark `json:"seen,omitempty"`
	HasLeader bool          `json:"has_leader"`
}

// summon sends a summons to a peer that has served before. It logs what is wrong with that peer.
func (w *witness) summon(ctx context.Context, c *contact) {
	s := summons{Cluster: w.membership.describe(), To: c.id, Seen: w.markOf(c.id), HasLeader: w.backend.core.Status().Leader != 0}
	info, _ := findMember(s.Cluster.Members, c.id)
	if !hasRun(info) {
		return
	}
	// Give up when the peer connects: a starting member waits for the exchange of marks.
	ctx, cancel := context.WithTimeout(ctx, w.cfg.dialTimeout())
	defer cancel()
	go func() {
		for woken := w.wake.wait(); w.isStranger(c.id) || !w.network.peers.HasConnection(c.id); woken = w.wake.wait() {
			select {
			case <-ctx.Done():
				return
			case <-woken:
			}
		}
		cancel()
	}()
	var status RepairStatus
	reply, err := peer.Ask(ctx, info.PeerURLs, w.cfg.dialConfig(), methodSummon, mustJSON(s))
	if err != nil || json.Unmarshal(reply, &status) != nil {
		w.repairs.Delete(c.id)
		return
	}
	w.repairs.Store(c.id, status)
	if w.cfg.Clock.Since(c.reminded) < reminderInterval {
		return
	}
	switch log := w.cfg.Logger.With("member", FormatID(c.id), "name", info.Name); {
	case status.Step != NoRepair:
		log.Warn("another member has lost its data, and waits for its repair", "status", status.Summary, "remedy", lostQuorumRemedy)
	case w.isStranger(c.id):
		log.Error("ignoring another member, because it or this member has lost its data and begun a new store",
			"lost_by_other", c.isReborn, "remedy", "stop the members that have the wrong data, and empty their data directories; "+lostQuorumRemedy)
	default:
		return
	}
	c.reminded = w.cfg.Clock.Now()
}

// RepairOf returns the status of another member that waits for its repair. The step is NoRepair for all others.
func (m *Member) RepairOf(id uint64) RepairStatus {
	status, _ := m.witness.repairs.Load(id)
	s, _ := status.(RepairStatus)
	return s
}

// serveSummons stops this member if a summons shows that it has lost its data.
func (h handler) serveSummons(payload []byte) ([]byte, error) {
	var s summons
	if err := json.Unmarshal(payload, &s); err != nil {
		return nil, err
	}
	h.m.dataLossGuard.judge(s)
	return mustJSON(RepairStatus{}), nil
}
