package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// dataLossGuard stops a member from taking part in raft if the member has lost its data. Such a member could help to
// elect a leader that lacks acknowledged writes.
//
// An initial member with an empty log cannot tell whether it is new or its disk was wiped. So it drops all raft
// messages until its peers confirm that it is new. If the peers are down, it keeps asking.
type dataLossGuard struct {
	*env
	backend    *backend
	network    *network
	membership *membership
	readiness  *readiness

	// unconfirmed is set until enough peers confirm that this member is new.
	unconfirmed atomic.Bool
	// isSoleFounder is set if this member has begun an empty store by itself, in this process.
	isSoleFounder bool
	// warnedOf holds the IDs of the peers that we have already logged a warning about.
	warnedOf sync.Map

	mu sync.Mutex // guards confirmedBy; no other lock is taken while it is held
	// confirmedBy is the set of peers that have confirmed that this member is new.
	confirmedBy map[uint64]bool
}

// looksNew reports whether this member appears to be bootstrapping a multi-member cluster for the first time.
func (g *dataLossGuard) looksNew() bool {
	return !g.id.Joined && len(g.id.Voters) > 1 && g.backend.core.log.IsUnused()
}

// arm turns the guard on if this member is one of several initial members and its raft log is empty. The member then
// drops raft messages until its peers confirm that it is new.
//
// Call arm after handling --force-new-cluster, which writes to the log.
func (g *dataLossGuard) arm() {
	g.unconfirmed.Store(g.looksNew())
	g.isSoleFounder = len(g.id.Voters) == 1 && g.backend.origin == emptyOrigin() && g.backend.core.log.IsUnused()
}

// awaitUsedLog waits until a newly bootstrapped member has written to its raft log. Call it before publishing the
// client URLs, because a member with published URLs and an empty log is assumed to have lost its data.
func (g *dataLossGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks a peer whether the local member has run before. If so, the empty raft log means that the data is lost,
// and confirm stops the local member. The caller must try again after an error.
func (g *dataLossGuard) confirm(ctx context.Context, other uint64) error {
	if !g.unconfirmed.Load() {
		return nil
	}
	reply, err := g.network.peers.Call(ctx, other, methodJoin, []byte{byte(knownMembers)})
	var answer joinResponse
	if err == nil {
		err = json.Unmarshal(reply, &answer)
	}
	if err != nil {
		return err
	}
	g.judge(summons{Cluster: answer})
	mismatch := checkRoutesMatch(g.cfg.Routes.String(), answer)
	switch {
	case g.err() != nil:
	case len(answer.Members) == 0:
		return fmt.Errorf("member %s is still joining, and does not have the member list yet", FormatID(other))
	case mismatch != nil && slices.ContainsFunc(answer.Members, hasServed):
		g.fail(mismatch)
	case mismatch != nil:
		// Our flags differ from the peer's flags. The cluster is new, so either side may be wrong. Keep running and
		// retry, in case the operator fixes the peer.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster: this member and a peer disagree on the routing of keys to groups",
				"peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	default:
		// The peer says that we are new, but it may have lost its own data and forgotten us. If the answer shows that
		// any member has served clients, the peer has kept its data, so this one answer is enough. Otherwise wait until
		// a quorum, including this member, agrees that we are new, and the others have had their chance to object.
		g.mu.Lock()
		g.confirmedBy[other] = true
		hasQuorum := len(g.confirmedBy) >= len(g.id.Voters)/2
		g.mu.Unlock()
		if !slices.ContainsFunc(answer.Members, hasServed) && (!hasQuorum || !g.askAbsent(ctx)) {
			return errors.New("the raft log is empty; waiting for more peers to confirm that this member is new")
		}
		g.unconfirmed.Store(false)
	}
	return nil
}

// absentTimeouts is the number of election timeouts for which a new cluster waits for an initial member whose host does
// not answer. DNS may need 30 seconds to learn a pod's new address.
const absentTimeouts = 45

// askAbsent asks the initial members that have not confirmed this one. It reports whether a new cluster may begin
// without them. The calls are anonymous, because a member of the old cluster may refuse this one's connections.
func (g *dataLossGuard) askAbsent(ctx context.Context) bool {
	var mustWait atomic.Bool
	var asks sync.WaitGroup
	for _, v := range g.id.Voters {
		g.mu.Lock()
		isAbsent := v.ID != g.id.MemberID && !g.confirmedBy[v.ID]
		g.mu.Unlock()
		if !isAbsent {
			continue
		}
		asks.Go(func() {
			switch answer, err := fetchMemberList(ctx, g.cfg, v.PeerURLs, knownMembers, nil); {
			case err == nil:
				g.judge(summons{Cluster: answer})
			case errors.Is(fromRemote(err), errUnderRepair):
				mustWait.Store(true)
			case !peer.IsNotListening(err) && g.cfg.Clock.Since(g.began) < absentTimeouts*g.cfg.electionTimeout():
				mustWait.Store(true)
				g.cfg.Logger.Info("waiting for an initial member that does not answer, in case it has the cluster's data", "name", v.Name)
			}
		})
	}
	asks.Wait()
	return !mustWait.Load() && g.err() == nil
}

// loop keeps asking the absent members until this member is confirmed. Older releases send no summons.
func (g *dataLossGuard) loop(ctx context.Context) {
	for g.unconfirmed.Load() && g.await(ctx, nil, 2*g.cfg.electionTimeout()) == nil {
		g.askAbsent(ctx)
	}
}

// yieldAge is the age up to which a new store gives way to a single member of an older cluster. Later such a member is
// more likely a leftover.
const yieldAge = 10 * time.Minute

// judge stops this member if a running cluster has known it with other data.
func (g *dataLossGuard) judge(s summons) {
	former, found := findMember(s.Cluster.Members, g.id.MemberID)
	if !found && !g.id.Joined {
		former, _ = formerSelf(&g.cfg, s.Cluster)
	}
	if !hasRun(former) || s.To != 0 && s.To != former.ID {
		return
	}
	mark := g.backend.mark()
	isOtherPast := former.ID != g.id.MemberID || s.Cluster.ClusterID != g.id.ClusterID || isReborn(mark, s.Seen)
	isYoung := g.cfg.Clock.Since(time.Unix(0, mark.Born)) < yieldAge
	switch {
	case g.backend.origin.isRestored() && !g.id.Joined:
		// A restore is meant to replace the old cluster, which may still be running.
		if g.unconfirmed.Load() && s.Cluster.ClusterID == g.id.ClusterID && g.backend.origin.admit(string(s.Cluster.Origin.encode())) == nil {
			g.fail(g.backend.errRestoredTwice())
		}
	case g.unconfirmed.Load():
		g.fail(errEmptied(former, s.Cluster))
	case !isOtherPast, !isYoung && (!s.HasLeader || !g.membership.hasAlwaysBeenAlone()):
	case isYoung || g.backend.line.Current() == mvcc.FirstRevision:
		g.failEmptied(former, s.Cluster)
	default:
		g.fail(&DamageError{verdict: verdict{Harm: harmDiverged, Cause: fmt.Sprintf(
			"this member has a store of its own, but the running cluster %s lists it as a member", FormatID(s.Cluster.ClusterID))}})
	}
}

// failEmptied stops a member that has begun a store beside its cluster.
func (g *dataLossGuard) failEmptied(former Info, cluster joinResponse) {
	damage := errEmptied(former, cluster)
	damage.HasStrayWrites = g.backend.line.Current() > mvcc.FirstRevision || !g.isSoleFounder || g.readiness.isReady()
	g.fail(damage)
}

// admit stops a sole founder when a member that it has never added connects to it.
func (g *dataLossGuard) admit(from uint64) error {
	if !g.isSoleFounder || from == 0 || g.cfg.Clock.Since(g.began) >= yieldAge || !g.membership.hasAlwaysBeenAlone() {
		return nil
	}
	g.failEmptied(Info{ID: g.id.MemberID}, joinResponse{})
	return toRemote(errUnderRepair)
}

// awaitSummons gives the old cluster of a sole founder, if there is one, the time to reach it.
func (g *dataLossGuard) awaitSummons(ctx context.Context) {
	isEmpty := g.backend.origin == emptyOrigin() && g.backend.line.Current() == mvcc.FirstRevision
	if g.cfg.FoundingDelay > 0 && isEmpty && g.membership.hasAlwaysBeenAlone() {
		g.sleep(ctx, g.cfg.FoundingDelay)
	}
}

// onRemoved stops a member whose ID the cluster has removed. If a later member has served at the same peer URLs, the
// directory was rolled back to before a replacement.
func (g *dataLossGuard) onRemoved() {
	if g.readiness.isReady() || !g.cfg.AutoRepair {
		g.fail(ErrRemoved)
		return
	}
	g.run(func(ctx context.Context) {
		own := g.cfg.ownPeerURLs()
		peers := g.membership.describe().peerURLsExcept(g.id.MemberID)
		answer, err := fetchMemberList(ctx, g.cfg, peers, knownMembers, own)
		for retries := 2; err != nil && retries > 0; retries-- { // Nothing restarts a removed member.
			answer, err = fetchMemberList(ctx, g.cfg, peers, knownMembers, own)
		}
		for _, later := range membersAt(answer.Members, own) {
			if later.ID != g.id.MemberID && hasRun(later) {
				g.fail(fmt.Errorf("%w: it has since run as member %s", group.ErrForgot, FormatID(later.ID)))
			}
		}
		g.fail(ErrRemoved)
	})
}
