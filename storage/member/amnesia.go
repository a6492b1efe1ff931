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

// amnesiaGuard keeps a founding member with an unused log out of raft, until enough peers confirm that the member has
// never served. An unused log may mean that the member has lost its data. Such a member has forgotten its votes and the
// writes that it acknowledged, so it could help to elect a leader that lacks those writes.
//
// A confirmation does not count if the peer has different routes, because the two members would store the same key in
// different groups.
//
// checkNew and checkRestored also ask the peers whether the member has served. They run earlier, and let the member
// start if no peer answers.
type amnesiaGuard struct {
	*env
	backend *backend
	network *network

	// unconfirmed is set while raft messages must be dropped.
	unconfirmed atomic.Bool
	// warnedOf holds the IDs of the peers for which a mismatch of routes has already been logged.
	warnedOf sync.Map

	mu sync.Mutex // guards confirmedBy; no other lock is taken while it is held
	// confirmedBy holds the peers that have confirmed that this member is new.
	confirmedBy map[uint64]bool
}

// looksNew reports whether this member is an initial member of a multi-member cluster, and its raft log is unused. An
// unused log has never held a term or an entry.
func (g *amnesiaGuard) looksNew() bool {
	return !g.id.Joined && len(g.id.Voters) > 1 && g.backend.core.log.IsUnused()
}

// arm makes this member drop raft messages if it looks new (see [amnesiaGuard.looksNew]), until enough peers confirm
// that it has never served.
//
// REQUIRES: forceNewCluster has run.
func (g *amnesiaGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

// awaitUsedLog blocks while [amnesiaGuard.looksNew] is true. An initial member of a multi-member cluster thus waits
// until its raft log holds a term or an entry.
//
// The member must not publish its client URLs before then. Publishing tells the cluster that the member has served. If
// a power failure then left its log empty, the member would seem to have lost its data.
func (g *amnesiaGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks another member whether this member has ever served clients. If it has, this member has lost its data,
// and confirm stops it. If confirm returns an error, the caller must ask again.
func (g *amnesiaGuard) confirm(ctx context.Context, other uint64) error {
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
	self, _ := find(answer.Members, g.id.MemberID)
	mismatch := sameRoutes(g.cfg, answer)
	switch {
	case len(answer.Members) == 0:
		return fmt.Errorf("member %s is still joining, and does not have the member list yet", FormatID(other))
	case mismatch != nil && slices.ContainsFunc(answer.Members, hasServed):
		g.fail(mismatch)
	case mismatch != nil:
		// The two members route keys to groups differently, and either one may have the wrong flags. Keep asking until
		// one of them has formed a cluster.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster with a member", "peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// The peer confirms that this member is new. One confirmation is enough if the peer knows of a member that has
		// served clients. Otherwise the peer may have lost its own data, so wait until this member and the confirming
		// peers form a quorum.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("too few members have confirmed that this member is new")
	case g.unconfirmed.Load(): // Do not fail if another peer has confirmed this member meanwhile.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
