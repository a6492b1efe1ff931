package guard

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// This file finds out whether a data directory was rolled back or emptied, which the directory itself cannot show. Each
// member tells the others its mark, which is the synced position of its log, and they remember it. A starting member ignores raft
// until it has compared its log with their memory.

// positionRequest describes a member's log to a peer. Its JSON is part of the protocol between members.
type positionRequest struct {
	raftlog.Mark
	// Last holds the last entry of each group. It is sent once on each connection.
	Last map[mvcc.GroupID]group.Fingerprint `json:"last,omitempty"`
	// IsReset is set if the member knows that its log was rolled back. The peer then forgets the later marks.
	IsReset bool `json:"reset,omitempty"`
	// LacksLeader is set if the member listens to raft, and knows no leader of some group.
	LacksLeader bool `json:"lacks_leader,omitempty"`
}

// positionResponse is the answer to a positionRequest. Its JSON is part of the protocol between members.
type positionResponse struct {
	// Seen is the caller's newest mark that the peer remembers, or nil.
	Seen *raftlog.Mark `json:"seen,omitempty"`
	// Own is the peer's own mark.
	Own       raftlog.Mark `json:"own"`
	HasLeader bool         `json:"has_leader"`
	// Disowned names a group in which the caller's last entry belongs to another past, or is 0.
	Disowned mvcc.GroupID `json:"disowned,omitempty"`
	// Ends describes the peer's logs, unless it has a leader.
	Ends group.Ends `json:"ends,omitempty"`
}

func (g *Gate) lastEntries() map[mvcc.GroupID]group.Fingerprint {
	last := map[mvcc.GroupID]group.Fingerprint{}
	for _, r := range g.cfg.Replicas.All {
		last[r.ID()] = r.Log.LastEntry()
	}
	return last
}

// MarkOf returns the newest mark that a peer has reported, or nil.
func (g *Gate) MarkOf(id uint64) *raftlog.Mark {
	g.seenMu.Lock()
	defer g.seenMu.Unlock()
	if mark, ok := g.seen[id]; ok {
		return &mark
	}
	return nil
}

// ServeLogPosition remembers a peer's mark, unless it contradicts an earlier one.
func (g *Gate) ServeLogPosition(ctx context.Context, from uint64, payload []byte) ([]byte, error) {
	var s positionRequest
	if err := json.Unmarshal(payload, &s); err != nil {
		return nil, err
	}
	// A member that has never served may still be emptied, to correct its flags.
	if info, _ := identity.Find(g.cfg.Member.Cluster().Members, from); info.HasServed() || s.IsReset {
		if err := g.remember(from, s.Mark, s.IsReset); err != nil {
			g.env.Logger.Warn("cannot store how far another member's log is", "error", err)
		}
	}
	if s.LacksLeader {
		g.sendHeartbeats()
	}
	response := positionResponse{Seen: g.MarkOf(from), Own: g.cfg.Logs.Mark(), HasLeader: g.hasLeader()}
	if !response.HasLeader {
		response.Ends = g.ends()
	}
	for _, r := range g.cfg.Replicas.All {
		if r.Disowns(ctx, s.Last[r.ID()]) {
			response.Disowned = r.ID()
		}
	}
	return peerapi.Encode(response), nil
}

func (g *Gate) remember(id uint64, mark raftlog.Mark, isReset bool) (err error) {
	g.seenMu.Lock()
	defer g.seenMu.Unlock()
	seen, isKnown := g.seen[id]
	if isKnown && (mark.IsOtherLog(&seen) || (!seen.Before(mark) && !isReset)) {
		return nil
	}
	mark.Born = cmp.Or(mark.Born, seen.Born)
	g.seen[id] = mark
	maps.DeleteFunc(g.seen, func(id uint64, _ raftlog.Mark) bool { return g.cfg.Member.IsFormer(id) })
	if g.note == nil {
		if g.note, err = g.cfg.Dir.OpenSeen(); err != nil {
			return err
		}
	}
	if err := g.note.Write(peerapi.Encode(g.seen)); err != nil || (isKnown && !isReset) {
		return err
	}
	// A peer's first mark tells its store from a later one, so it must survive a power cut.
	if err := g.note.Sync(); err != nil {
		return err
	}
	return engine.SyncDir(g.cfg.Dir.FS(), g.cfg.Dir.Path(""))
}

// Run keeps in touch with each peer.
func (g *Gate) Run(ctx context.Context) {
	g.env.Run(g.keepAsking)
	g.env.Run(g.explain)
	tracked := map[uint64]bool{g.env.ID.MemberID: true}
	for {
		changed := g.cfg.Member.MembersChanged()
		woken := g.wake.Wait()
		// The list lacks a leader that joined while this member was down.
		ids := slices.Collect(maps.Keys(g.cfg.Member.Connected()))
		for _, i := range g.cfg.Member.Cluster().Members {
			ids = append(ids, i.ID)
		}
		for _, id := range ids {
			if !tracked[id] {
				tracked[id] = true
				g.env.Run(func(ctx context.Context) { g.trackPeer(ctx, id) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-woken:
		}
	}
}

// contact holds the state of the exchanges with one peer.
type contact struct {
	id uint64
	// connected is the start of the connection of the last exchange, and exchanged is the time of that exchange.
	connected, exchanged time.Time
	// hasCompared is set once the peer has been told Gate.opened.
	hasCompared bool
	// agreed is set if the peer had no objection in the last exchange.
	agreed bool
	// hasNewLog is set if the peer has other files than it had before.
	hasNewLog bool
	// told is the newest mark that the peer is known to have.
	told raftlog.Mark
	// reminded is the time of the last log line about the peer.
	reminded time.Time
}

// summonTicks is the number of ticks between two attempts to summon a peer.
const summonTicks = 3

// trackPeer exchanges marks with a peer while it is connected, and summons it while it is not.
func (g *Gate) trackPeer(ctx context.Context, id uint64) {
	c := &contact{id: id}
	ticker := g.env.Clock.NewTicker(summonTicks * g.env.TickInterval)
	defer ticker.Stop()
	for isUrgent := true; ctx.Err() == nil && !g.cfg.Member.IsFormer(id); {
		woken := g.wake.Wait()
		isConnected := g.cfg.Peers.HasConnection(id)
		since := g.cfg.Member.Connected()[id]
		isDue := c.told != g.cfg.Logs.Mark() && (isUrgent || g.env.Clock.Since(c.exchanged) >= g.env.ElectionTimeout())
		if isConnected && (isDue || !since.Equal(c.connected) || g.state.Load() == gateUnvouched) {
			wasFirst := !c.hasCompared
			if g.exchange(ctx, c, !since.Equal(c.connected)) == nil {
				c.connected = since
				c.exchanged = g.env.Clock.Now()
				if isUrgent = wasFirst; isUrgent {
					continue
				}
			}
		}
		if isConnected && !g.HasOtherStore(id) {
			g.repairs.Delete(id)
		} else {
			g.summon(ctx, c)
		}
		select {
		case <-woken:
		case <-ticker.C():
		case <-ctx.Done():
		}
		isUrgent = g.wake.Wait() != woken
	}
}

func (g *Gate) requestFor(c *contact, isNewConnection bool) positionRequest {
	// Begin with the mark of the start. This process may have written enough to hide that the log was set back.
	s := g.opened
	if c.hasCompared && (g.state.Load() != gateUnvouched || g.cfg.RepairFile.current().Mended == nil) {
		s = (positionRequest{Mark: g.cfg.Logs.Mark()})
		if isNewConnection {
			s.Last = g.lastEntries()
		}
	}
	// NB: look at the gate after the mark. The mark advances when the gate has opened, which causes one more exchange.
	s.LacksLeader = g.state.Load() == gateOpen &&
		slices.ContainsFunc(g.cfg.Replicas.All, func(r *replica.Replica) bool { return r.Status().Leader == 0 })
	return s
}

// exchange tells a peer this member's mark, and judges its answer.
func (g *Gate) exchange(ctx context.Context, c *contact, isNewConnection bool) error {
	s := g.requestFor(c, isNewConnection)
	mark := s.Mark
	ctx, cancel := context.WithTimeout(ctx, g.env.RequestTimeout())
	defer cancel()
	reply, err := g.cfg.Peers.Call(ctx, c.id, peerapi.MethodLogPosition, peerapi.Encode(s))
	if err != nil {
		return err
	}
	var response positionResponse
	if err := json.Unmarshal(reply, &response); err != nil {
		return err
	}
	wasFirst := !c.hasCompared
	hadAgreed := c.agreed
	c.hasCompared = true
	c.agreed = false
	if response.Seen != nil {
		c.told = mark
	}
	c.hasNewLog = response.Own.IsOtherLog(g.MarkOf(c.id))
	if c.hasNewLog || mark.IsOtherLog(response.Seen) {
		g.otherStores.Store(c.id, true)
		return nil
	}
	g.otherStores.Delete(c.id)
	switch {
	case response.Disowned != 0:
		g.env.Fail(fmt.Errorf("%w: member %s leads group %d, and has forgotten entry %d and used its term again",
			group.ErrLeaderForgot, identity.FormatID(c.id), response.Disowned, s.Last[response.Disowned].Index))
	case response.Seen == nil || !mark.Before(*response.Seen):
		c.agreed = true
		g.vouch(c.id, response)
	case hadAgreed || !g.cfg.Member.IsReady():
		g.env.Fail(fmt.Errorf("%w: member %s has seen a newer raft log of this member", group.ErrForgot, identity.FormatID(c.id)))
	case wasFirst:
		// Stopping would not undo this member's votes, and it has caught up since.
		g.env.Logger.Error("this member's data directory was rolled back while another member was away; that member stops if writes were lost",
			"member", identity.FormatID(c.id))
	}
	return nil
}

// vouch notes that a peer has no objection. One such peer is enough if the cluster has a leader without this member.
// Otherwise the other peers get an election timeout to answer.
func (g *Gate) vouch(id uint64, response positionResponse) {
	if g.state.Load() != gateUnvouched {
		return
	}
	voters := identity.Voters(g.cfg.Member.Cluster().Members)
	g.mu.Lock()
	g.vouchers[id] = response.Ends
	isUnanimous := !slices.ContainsFunc(voters, func(i identity.Info) bool {
		_, hasVouched := g.vouchers[i.ID]
		return i.ID != g.env.ID.MemberID && !hasVouched
	})
	if g.firstVouched.IsZero() {
		g.firstVouched = g.env.Clock.Now()
	}
	isLate := g.env.Clock.Since(g.firstVouched) >= g.env.ElectionTimeout()
	g.mu.Unlock()
	if !response.HasLeader && !isUnanimous && !isLate {
		return
	}
	// The peers are about to learn the mark of a mended log. A later start must not report the old one again.
	if g.cfg.RepairFile.current().Mended != nil {
		if err := g.cfg.RepairFile.update(false, func(r *datadir.Record) { r.Mended = nil }); err != nil {
			g.env.Fail(err)
			return
		}
	}
	if g.state.CompareAndSwap(gateUnvouched, gateOpen) {
		// Advance the mark, so that the peers can tell this start from the last one.
		if err := g.cfg.Logs.Files().Write(nil, true); err != nil {
			g.env.Fail(err)
		}
		g.wake.Notify()
		if !response.HasLeader {
			g.cfg.Replicas.Core.Campaign() // The winner starts the elections of the other groups.
		}
	}
}
