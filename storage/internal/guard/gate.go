package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// The states of a Gate.
const (
	gateOpen int32 = iota
	// An initial member with an empty log cannot tell whether it is new or its disk was wiped (founding.go).
	gateUnconfirmed
	// A log cannot show that it was rolled back (positions.go).
	gateUnvouched
)

// A Gate stands between a member and raft. It opens once the peers have no objection to the member's log.
type Gate struct {
	env *node.Env
	cfg Config

	state atomic.Int32
	began time.Time
	// isSoleFounder is set if this member has begun an empty store by itself, in this process.
	isSoleFounder bool
	// hidesMounts is as in datadir.Facts.
	hidesMounts bool
	// hasServed is set if the member has served from this directory before this start.
	hasServed bool
	// opened describes the log at the start of this process.
	opened positionRequest
	// floor is Record.Floor: the member votes for no log that is behind it.
	floor group.Ends
	// otherStores holds the IDs of the peers that are known to have another past than this member remembers, or that
	// remember another past of this member.
	otherStores sync.Map
	// repairs maps the ID of each peer that waits for its repair to its RepairStatus.
	repairs sync.Map
	// warnedOf holds the subjects of the warnings that have been logged.
	warnedOf sync.Map
	// wake is notified when a peer has connected, or when the mark is worth telling at once.
	wake node.Notifier

	seenMu sync.Mutex // guards seen and note; Member.IsFormer may be called while it is held
	// seen holds the newest mark that each peer has reported.
	seen map[uint64]raftlog.Mark
	// note is the open file SEEN, or nil before its first change.
	note *engine.Note

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// vouchers holds the peers that have had no objection while the gate was closed, with their logs if they are known.
	vouchers map[uint64]group.Ends
	// firstVouched is the time at which the first of them answered.
	firstVouched time.Time
	// hadData holds the initial members that know of an earlier store, with the time at which each first said so.
	hadData map[uint64]time.Time
	// storedPeers is the file PEERS at the start. oldPeers holds the peer URLs of the last earlier cluster that has summoned
	// this member.
	storedPeers, oldPeers []string
	// heardOfOld is the time of the last such summons, and warnedOfOld that of the last line in the log about one.
	heardOfOld, warnedOfOld time.Time
}

// NewGate returns a gate that is closed if the log needs the peers' word. mark is that of the log before this process wrote
// to it. The caller must run [Gate.Run] if the member has peers, and close the gate.
//
// REQUIRES: no peer is connected.
func NewGate(env *node.Env, cfg Config, facts *datadir.Facts, mark raftlog.Mark, isForced bool) *Gate {
	g := &Gate{
		env: env, cfg: cfg, began: env.Clock.Now(), hidesMounts: facts.HidesMounts, hasServed: facts.Arrival != 0, storedPeers: facts.Peers.Value,
		seen:     map[uint64]raftlog.Mark{},
		vouchers: map[uint64]group.Ends{},
		hadData:  map[uint64]time.Time{},
	}
	maps.Copy(g.seen, facts.Seen.Value)
	if facts.Seen.Err != nil {
		g.env.Logger.Warn("cannot read what this member knew about the other members' logs; starting anew", "error", facts.Seen.Err)
	}
	// A mended log has a new mark, which would hide that it was also rolled back.
	g.opened = positionRequest{Mark: *cmp.Or(facts.Record.Mended, &mark), Last: g.lastEntries()}
	switch isUnused := g.cfg.Replicas.Core.Log.IsUnused(); {
	case g.looksNew():
		g.state.Store(gateUnconfirmed)
	case isUnused:
		g.isSoleFounder = len(g.env.ID.Voters) == 1 && facts.Origin.Value == identity.EmptyOrigin()
	case !isForced:
		g.state.Store(gateUnvouched)
		g.floor = facts.Record.Floor
		g.opened.IsReset = facts.Record.Floor != nil
	}
	return g
}

func (g *Gate) hasLeader() bool { return g.cfg.Replicas.Core.Status().Leader != 0 }

func (g *Gate) ends() group.Ends {
	ends := group.Ends{}
	for _, r := range g.cfg.Replicas.All {
		ends[r.ID()] = r.Log.End()
	}
	return ends
}

// IgnoresRaft reports whether this member or the sender may have forgotten what it once told the other.
func (g *Gate) IgnoresRaft(from uint64) bool {
	return g.state.Load() != gateOpen || g.HasOtherStore(from)
}

// HasOtherStore reports whether a peer belongs to another store that has the same IDs.
func (g *Gate) HasOtherStore(id uint64) bool {
	_, ok := g.otherStores.Load(id)
	return ok
}

// AllowsVote reports whether this member may help to elect a candidate, which may be itself, whose log ends at last. term is
// 0 for a pre-vote.
//
// A candidate that lacks a committed entry can win only if a majority was rolled back. So refusing it costs nothing.
func (g *Gate) AllowsVote(id mvcc.GroupID, last raftlog.Position, term uint64) bool {
	if floor := g.floor[id]; last.Before(floor.Last) || (term != 0 && term <= floor.Term) {
		return false
	}
	if g.cfg.Member.IsReady() {
		return true
	}
	connected := g.cfg.Member.Connected()
	g.mu.Lock()
	defer g.mu.Unlock()
	for peer := range connected {
		if last.Before(g.vouchers[peer][id].Committed) {
			return false
		}
	}
	return true
}

// resumeTimeouts is the number of election timeouts for which a member that has resumed from a rolled-back log says so.
// The others that were rolled back can then resume too, and need no repair.
const resumeTimeouts = 20

// followsLeader is like hasLeader, but false for a member without a vote. That one never campaigns, and so keeps a lost leader.
func (g *Gate) followsLeader() bool {
	return g.hasLeader() && slices.Contains(g.cfg.Replicas.Core.Replicas().Voters, g.env.ID.MemberID)
}

// Standing returns what this member can contribute to its cluster.
func (g *Gate) Standing() *peerapi.Standing {
	s := &peerapi.Standing{ID: g.env.ID.MemberID, HasLeader: g.followsLeader(), Voters: g.cfg.Replicas.Core.Replicas().Voters, Mark: g.cfg.Logs.Mark()}
	s.Token = g.cfg.Claim.Token
	if !g.cfg.Replicas.Core.Log.IsUnused() {
		s.Ends = g.ends()
	}
	s.IsRolledBack = g.floor != nil && (!g.cfg.Member.IsReady() || g.env.Clock.Since(g.began) < resumeTimeouts*g.env.ElectionTimeout())
	return s
}

// CheckQuorumLost returns an error unless the other members' answers show that the cluster cannot elect a leader.
func (g *Gate) CheckQuorumLost(ctx context.Context) error {
	urls := g.peerURLs()
	switch {
	case g.followsLeader(), len(urls) == 0:
		return errors.New("this member has a quorum, so there is nothing to recover: lost members repair themselves")
	case g.cfg.Replicas.Core.Log.IsUnused() && !g.cfg.Member.HasWrites():
		return errors.New("this member has never received data: choose one that has kept its data")
	}
	answers := g.cfg.Client.Ask(ctx, urls, false, nil)
	return cmp.Or(ctx.Err(), startup.CheckQuorumLost(g.env.ID, answers, true))
}

func (g *Gate) peerURLs() []string {
	stored, _ := g.cfg.Dir.Peers() // A member that is still joining has no other list.
	return slices.Compact(slices.Sorted(slices.Values(append(g.cfg.Member.Cluster().URLsExcept(g.env.ID.MemberID), stored...))))
}

// explainTimeouts is the number of election timeouts between two looks whether the member has a leader.
const explainTimeouts = 10

// explain logs why the member has no leader, for as long as that lasts.
func (g *Gate) explain(ctx context.Context) {
	for hadLeader := false; g.env.Await(ctx, nil, explainTimeouts*g.env.ElectionTimeout()) == nil; hadLeader = g.hasLeader() {
		if hadLeader || g.hasLeader() {
			continue
		}
		answers := g.cfg.Client.Ask(ctx, g.peerURLs(), false, peerapi.Answer.HasLeader)
		g.seenMu.Lock()
		seen := maps.Clone(g.seen)
		g.seenMu.Unlock()
		if ctx.Err() == nil && !g.hasLeader() {
			g.env.Logger.Warn("this member has no leader", "why", startup.Explain(g.store(), g.cfg.Member.Cluster().Members, seen, answers))
		}
	}
}

// OnConnected must be called when a peer has connected.
func (g *Gate) OnConnected() {
	g.wake.Notify()
	g.sendHeartbeats()
}

// sendHeartbeats spares a starting peer the wait for the next tick. The peer hears the heartbeats only if this member has
// connected to it, and its gate is open. Either may come first.
func (g *Gate) sendHeartbeats() {
	for _, r := range g.cfg.Replicas.All {
		r.SendHeartbeats()
	}
}

// OnRemoved stops a member whose ID the cluster has removed, with the given error. But if a later member has served at the
// same peer URLs, the directory is from before a replacement.
func (g *Gate) OnRemoved(removed error) {
	if g.cfg.Member.IsReady() || !g.cfg.AutoRepair {
		g.env.Fail(removed)
		return
	}
	g.env.Run(func(ctx context.Context) {
		peers := g.cfg.Member.Cluster().URLsExcept(g.env.ID.MemberID)
		cluster, err := g.cfg.Client.Describe(ctx, peers, g.cfg.Claim.URLs)
		for retries := 2; err != nil && retries > 0; retries-- { // Nothing restarts a removed member.
			cluster, err = g.cfg.Client.Describe(ctx, peers, g.cfg.Claim.URLs)
		}
		for _, later := range identity.At(cluster.Members, g.cfg.Claim.URLs) {
			if later.ID != g.env.ID.MemberID && later.HasRun() {
				g.env.Fail(fmt.Errorf("%w: it has since run as member %s", group.ErrForgot, identity.FormatID(later.ID)))
			}
		}
		g.env.Fail(removed)
	})
}

// Close syncs and closes the file SEEN. REQUIRES: the connections are closed.
func (g *Gate) Close() error {
	if g.note == nil {
		return nil
	}
	return errors.Join(g.note.Sync(), g.note.Close())
}
