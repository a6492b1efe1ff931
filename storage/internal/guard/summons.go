package guard

import (
	"context"
	"encoding/json"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// summon sends a summons to a peer that should have data. It logs what is wrong with that peer.
func (g *Gate) summon(ctx context.Context, c *contact) {
	s := peerapi.Summons{Cluster: g.cfg.Member.Cluster(), To: c.id, Seen: g.MarkOf(c.id), HasLeader: g.hasLeader(), Token: g.cfg.Claim.Token}
	info, _ := identity.Find(s.Cluster.Members, c.id)
	if !s.Cluster.ExpectsDataAt(info) {
		return
	}
	// Give up when the peer connects: a starting member waits for the exchange of marks.
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Client.Dial.Timeout)
	defer cancel()
	go func() {
		for woken := g.wake.Wait(); g.HasOtherStore(c.id) || !g.cfg.Peers.HasConnection(c.id); woken = g.wake.Wait() {
			select {
			case <-ctx.Done():
				return
			case <-woken:
			}
		}
		cancel()
	}()
	var status peerapi.RepairStatus
	if g.cfg.Client.Call(ctx, info.PeerURLs, peerapi.MethodSummon, peerapi.Encode(s), &status) != nil {
		g.repairs.Delete(c.id)
		return
	}
	g.repairs.Store(c.id, status)
	if g.env.Clock.Since(c.reminded) < reminderInterval {
		return
	}
	switch log := g.env.Logger.With("member", identity.FormatID(c.id), "name", info.Name); {
	case status.Step != peerapi.NoRepair:
		log.Warn("another member has lost its data, and waits for its repair", "status", status.Summary)
	case g.HasOtherStore(c.id):
		log.Error("ignoring another member, because it or this member has lost its data and begun a new store",
			"lost_by_other", c.hasNewLog, "remedy", "stop the members that have the wrong data, and move their data directories away; "+
				"if too few are left, see docs/operations/lost-quorum.md")
	default:
		return
	}
	c.reminded = g.env.Clock.Now()
}

// RepairOf returns the status of another member that waits for its repair. The step is NoRepair for all others.
func (g *Gate) RepairOf(id uint64) peerapi.RepairStatus {
	status, _ := g.repairs.Load(id)
	s, _ := status.(peerapi.RepairStatus)
	return s
}

// ServeSummons stops this member if a summons shows that it has lost its data.
func (g *Gate) ServeSummons(payload []byte) ([]byte, error) {
	var s peerapi.Summons
	if err := json.Unmarshal(payload, &s); err != nil {
		return nil, err
	}
	g.judge(s)
	return peerapi.Encode(peerapi.RepairStatus{}), nil
}
