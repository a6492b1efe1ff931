package guard

import (
	"context"
	"encoding/json"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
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
	var answer peerapi.SummonsAnswer
	if g.cfg.Client.Call(ctx, info.PeerURLs, peerapi.MethodSummon, peerapi.Encode(s), &answer) != nil {
		g.repairs.Delete(c.id)
		return
	}
	// A member that is younger than the restore is no leftover of the old cluster.
	isSucceeded := answer.RestoredAt > g.cfg.Logs.Mark().Born
	if isSucceeded && !g.followsLeader() {
		g.env.Fail(startup.SucceededError(info))
		return
	}
	status := answer.RepairStatus
	g.repairs.Store(c.id, status)
	if g.env.Clock.Since(c.reminded) < reminderInterval {
		return
	}
	switch log := g.env.Logger.With("member", identity.FormatID(c.id), "name", info.Name); {
	case status.Step != peerapi.NoRepair:
		log.Warn("another member has lost its data, and waits for its repair", "status", status.Summary)
	case isSucceeded:
		log.Error("another member serves a cluster that was restored in the place of this one",
			"remedy", "stop the members of the unwanted cluster; see docs/operations/restore.md")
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
	return peerapi.Encode(peerapi.SummonsAnswer{RestoredAt: g.notePredecessor(s)}), nil
}
