package guard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
)

// This file has the side of a cluster that "pebbledash restore" has put in the place of another.

// AwaitNoRival holds a starting member of such a cluster while another cluster on the same machines can take writes. Call it
// before the member publishes its client URLs.
func (g *Gate) AwaitNoRival(ctx context.Context) {
	cluster := g.cfg.Member.Cluster()
	if !cluster.Origin.IsSuccessor() {
		return
	}
	pause := g.env.TickInterval
	if !g.env.ID.Joined && len(identity.Voters(cluster.Members)) <= 1 {
		// The flags might not name the old members. Those that run summon this one meanwhile.
		pause = max(pause, g.cfg.FoundingDelay)
	}
	for reminded := (time.Time{}); g.env.Await(ctx, nil, pause) == nil; pause = g.env.ElectionTimeout() {
		own := g.store()
		g.mu.Lock()
		urls := slices.Concat(own.Claim.OtherURLs(), own.Claim.JoinURLs, g.storedPeers, g.oldPeers)
		g.mu.Unlock()
		cluster = g.cfg.Member.Cluster()
		urls = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(urls))), func(u string) bool { return cluster.Has([]string{u}) })
		err := startup.CheckNoRival(g.cfg.Client.Ask(ctx, urls, false, nil), func(c identity.Cluster) bool { return own.IsRival(c, g.hasServed) })
		if err == nil {
			return
		}
		if g.env.Clock.Since(reminded) >= reminderInterval {
			reminded = g.env.Clock.Now()
			g.env.Logger.Error("this member of a restored cluster does not serve while another cluster takes writes", "error", err,
				"remedy", "stop those members, and run \"pebbledash restore --join\" on their machines")
		}
	}
}

const oldMemberRemedy = "stop it, and run \"pebbledash restore --join\" on its machine"

// OldMemberConcern returns a concern, and true, if the cluster that this one has replaced has summoned it recently.
func (g *Gate) OldMemberConcern() (datadir.Concern, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.env.Clock.Since(g.heardOfOld) >= reminderInterval {
		return datadir.Concern{}, false
	}
	summary := fmt.Sprintf("a member of the cluster from before the restore still runs, at one of %v", g.oldPeers)
	return datadir.Concern{Summary: summary, Remedy: oldMemberRemedy}, true
}

// notePredecessor logs a summons from the cluster that this one has replaced. It returns SummonsAnswer.RestoredAt.
func (g *Gate) notePredecessor(s peerapi.Summons) int64 {
	own := g.store()
	if !own.Succeeds(s.Cluster) {
		return 0
	}
	urls := slices.DeleteFunc(s.Cluster.URLsExcept(0), func(u string) bool { return slices.Contains(g.cfg.Claim.URLs, u) })
	g.mu.Lock()
	g.oldPeers = urls
	g.heardOfOld = g.env.Clock.Now()
	isDue := g.env.Clock.Since(g.warnedOfOld) >= reminderInterval
	if isDue {
		g.warnedOfOld = g.env.Clock.Now()
	}
	g.mu.Unlock()
	if isDue {
		g.env.Logger.Error("a member of the cluster from before the restore still runs", "cluster", identity.FormatID(s.Cluster.ClusterID),
			"among", urls, "takes_writes", s.HasLeader, "remedy", oldMemberRemedy)
	}
	if !g.cfg.Member.IsReady() {
		return 0 // A restore that still waits must not stop the cluster that it waits for.
	}
	return own.Origin.RestoredAt
}
