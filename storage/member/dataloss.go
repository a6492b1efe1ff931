package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// dataLossGuard stops a member from taking part in raft if the member has lost its data. Such a member could help to
// elect a leader that lacks acknowledged writes.
//
// An initial member with an empty log cannot tell whether it is new or its disk was wiped. So it drops all raft
// messages until its peers confirm that it is new. If the peers are down, it keeps asking.
type dataLossGuard struct {
	*env
	backend *backend
	network *network

	// unconfirmed is set until enough peers confirm that this member is new.
	unconfirmed atomic.Bool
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
func (g *dataLossGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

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
	self, _ := findMember(answer.Members, g.id.MemberID)
	mismatch := checkRoutesMatch(g.cfg, answer)
	switch {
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
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// The peer says that we are new, but it may have lost its own data and forgotten us. If the answer shows that
		// any member has served clients, the peer has kept its data, so this one answer is enough. Otherwise wait until
		// a quorum, including this member, agrees that we are new.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("the raft log is empty; waiting for more peers to confirm " +
			"that this member is new, to rule out data loss")
	case g.unconfirmed.Load():
		// The peer says that we have served clients, but this process has not started serving yet. So we ran before,
		// and our empty log means that we lost our data.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
