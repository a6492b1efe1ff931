package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// This file tells the members of a new cluster from members that have lost their data.

// looksNew reports whether this member appears to be bootstrapping a multi-member cluster for the first time.
func (g *Gate) looksNew() bool { return len(g.env.ID.Voters) > 1 && g.cfg.Replicas.Core.Log.IsUnused() }

// AwaitUsedLog waits until a newly bootstrapped member has written to its raft log. Call it before publishing the
// client URLs, because a member with published URLs and an empty log is assumed to have lost its data.
func (g *Gate) AwaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.env.Await(ctx, nil, g.env.TickInterval)
	}
	return err
}

// Confirm asks a peer whether the local member has run before. If so, the empty raft log means that the data is lost,
// and Confirm stops the local member. The caller must try again after an error.
func (g *Gate) Confirm(ctx context.Context, other uint64) error {
	if g.state.Load() != gateUnconfirmed {
		return nil
	}
	reply, err := g.cfg.Peers.Call(ctx, other, peerapi.MethodJoin, peerapi.Question{}.Encode())
	var answer identity.Cluster
	if err == nil {
		err = json.Unmarshal(reply, &answer)
	}
	if err != nil {
		return err
	}
	g.judge(peerapi.Summons{Cluster: answer})
	mismatch := answer.CheckRoutes(g.env.ID.Routes)
	switch {
	case g.env.Err() != nil:
	case len(answer.Members) == 0:
		return fmt.Errorf("member %s is still joining, and does not have the member list yet", identity.FormatID(other))
	case mismatch != nil && answer.HasServed():
		g.env.Fail(mismatch)
	case mismatch != nil:
		// The cluster is new, so either side may be wrong. Keep running and retry, in case the operator fixes the peer.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.env.Logger.Warn("cannot form a cluster: this member and a peer disagree on the routing of keys to groups",
				"peer", identity.FormatID(other), "error", mismatch)
		}
		return mismatch
	default:
		// The peer says that we are new, but it may have lost its own data and forgotten us. If the answer shows that
		// any member has served clients, the peer has kept its data, so this one answer is enough. Otherwise wait until
		// a quorum, including this member, agrees that we are new, and the others have had their chance to object.
		g.mu.Lock()
		g.vouchers[other] = nil
		hasQuorum := len(g.vouchers) >= len(g.env.ID.Voters)/2
		g.mu.Unlock()
		if !answer.HasServed() && (!hasQuorum || !g.askAbsent(ctx)) {
			return errors.New("the raft log is empty; waiting for more peers to confirm that this member is new")
		}
		g.state.Store(gateOpen)
	}
	return nil
}

// askAbsent asks the initial members that have not confirmed this one. It reports whether a new cluster may begin
// without them. The calls are anonymous, because a member of the old cluster may refuse this one's connections.
func (g *Gate) askAbsent(ctx context.Context) bool {
	var mustWait atomic.Bool
	var asks sync.WaitGroup
	for _, v := range g.env.ID.Voters {
		g.mu.Lock()
		_, hasConfirmed := g.vouchers[v.ID]
		g.mu.Unlock()
		if hasConfirmed || v.ID == g.env.ID.MemberID {
			continue
		}
		asks.Go(func() {
			answers := g.cfg.Client.Ask(ctx, v.PeerURLs, false, func(a peerapi.Answer) bool { return !a.IsSilent() || peer.IsNotListening(a.Err) })
			a := answers[len(answers)-1]
			g.judge(peerapi.Summons{Cluster: a.Cluster})
			if err := g.checkAbsent(v.ID, a); err != nil {
				mustWait.Store(true)
				g.env.Logger.Info("waiting for an initial member, in case it knows of the cluster's data", "name", v.Name, "error", err)
			} else if errors.Is(a.Err, peer.ErrCertificate) {
				if _, warned := g.warnedOf.LoadOrStore(v.Name, true); !warned {
					g.env.Logger.Warn("cannot ask an initial member whether it has data; a new cluster may begin without it", "name", v.Name, "error", a.Err)
				}
			}
		})
	}
	asks.Wait()
	return !mustWait.Load() && g.env.Err() == nil
}

// checkAbsent returns an error if a new cluster must wait for the initial member that gives this answer.
//
// In a container, this member's data may be on a volume that it cannot see. If the other knows of an earlier store, this
// member takes that for its own verdict after a while, and ends as an emptied member does. The other may end for the same
// reason, so its silence changes nothing.
func (g *Gate) checkAbsent(id uint64, a peerapi.Answer) error {
	err := startup.CheckAbsent(g.store(), a, g.env.Clock.Since(g.began) >= startup.AbsentTimeouts*g.env.ElectionTimeout())
	if !g.hidesMounts {
		return err
	}
	g.mu.Lock()
	since, hadData := g.hadData[id]
	switch {
	case errors.Is(err, startup.ErrHadData) && !hadData:
		g.hadData[id] = g.env.Clock.Now()
	case !errors.Is(err, startup.ErrHadData) && !a.IsSilent():
		delete(g.hadData, id)
		hadData = false
	}
	g.mu.Unlock()
	if !hadData {
		return err
	}
	if g.env.Clock.Since(since) >= startup.MountTimeouts*g.env.ElectionTimeout() && g.state.Load() == gateUnconfirmed {
		g.env.Fail(g.store().Emptied(identity.Info{ID: g.env.ID.MemberID}, identity.Cluster{ClusterID: g.env.ID.ClusterID}))
	}
	return startup.ErrHadData
}

// keepAsking asks the absent members until this member is confirmed.
func (g *Gate) keepAsking(ctx context.Context) {
	for g.state.Load() == gateUnconfirmed && g.env.Await(ctx, nil, 2*g.env.ElectionTimeout()) == nil {
		g.askAbsent(ctx)
	}
}

func (g *Gate) store() startup.Store {
	s := startup.Store{
		Claim: g.cfg.Claim, Identity: g.env.ID, Origin: g.cfg.Member.Cluster().Origin, Dir: g.cfg.Dir.Path(""), Mark: g.cfg.Logs.Mark(),
		IsUnconfirmed: g.state.Load() == gateUnconfirmed, HasWrites: g.cfg.Member.HasWrites(), HasAlwaysBeenAlone: g.cfg.Member.HasAlwaysBeenAlone(),
	}
	s.Age = g.env.Clock.Since(time.Unix(0, s.Mark.Born))
	s.MayHaveWrites = !s.IsUnconfirmed && (s.HasWrites || !g.isSoleFounder || g.cfg.Member.IsReady())
	return s
}

func (g *Gate) judge(s peerapi.Summons) {
	if err := startup.Judge(g.store(), s); err != nil {
		g.env.Fail(err)
	}
}

// Admit stops a sole founder when a member that it has never added connects to it.
func (g *Gate) Admit(from uint64) error {
	if !g.isSoleFounder || from == 0 || g.env.Clock.Since(g.began) >= startup.YieldAge || !g.cfg.Member.HasAlwaysBeenAlone() {
		return nil
	}
	g.env.Fail(g.store().Emptied(identity.Info{ID: g.env.ID.MemberID}, identity.Cluster{}))
	return peerapi.ErrUnderRepair
}

// AwaitSummons gives the old cluster of a sole founder, if there is one, the time to reach it.
func (g *Gate) AwaitSummons(ctx context.Context) {
	if s := g.store(); g.cfg.FoundingDelay > 0 && s.Origin == identity.EmptyOrigin() && !s.HasWrites && s.HasAlwaysBeenAlone {
		g.env.Logger.Info("waiting before serving an empty store, in case a running cluster knows this member", "delay", g.cfg.FoundingDelay)
		_ = g.env.Await(ctx, nil, g.cfg.FoundingDelay)
	}
}
