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

// amnesiaGuard keeps a member that has lost its data from taking part in raft. Such a member has forgotten its votes
// and the writes that it acknowledged, so it could help to elect a leader that lacks those writes.
//
// An initial member with an empty raft log cannot tell whether it is new or has lost its data. So it drops all raft
// messages until its peers confirm that it is new (see [amnesiaGuard.confirm]). The peers can tell: each member
// publishes its client URLs before it serves, so a member without published URLs has never served (see [hasServed]).
//
// checkNew and checkRestored make a similar check during startup, but they let the member start if no peer answers.
type amnesiaGuard struct {
	*env
	backend *backend
	network *network

	// unconfirmed is set while this member's empty raft log could mean that it has lost its data. The member drops raft
	// messages until enough peers confirm that it is new.
	unconfirmed atomic.Bool
	// warnedOf holds the IDs of the peers that assign keys to groups differently from this member. Each such peer
	// causes only one warning.
	warnedOf sync.Map

	mu sync.Mutex // guards confirmedBy; no other lock is taken while it is held
	// confirmedBy holds the IDs of the peers that have confirmed that this member has never served clients.
	confirmedBy map[uint64]bool
}

// looksNew reports whether this member is an initial member of a multi-member cluster, and its raft log is unused. An
// unused log has never held a term or an entry.
func (g *amnesiaGuard) looksNew() bool {
	return !g.id.Joined && len(g.id.Voters) > 1 && g.backend.core.log.IsUnused()
}

// arm makes this member drop raft messages if it may have lost its data (see [amnesiaGuard.looksNew]).
// [amnesiaGuard.confirm] ends this state.
//
// REQUIRES: forceNewCluster has run.
func (g *amnesiaGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

// awaitUsedLog blocks while this member looks new, that is, until its raft log has been used (see
// [amnesiaGuard.looksNew]).
//
// Call awaitUsedLog before publishing the member's client URLs. If the member restarted with published URLs and an
// empty log, it would be stopped for having lost its data.
func (g *amnesiaGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks a peer whether this member's raft log is empty because the member is new. If the peer remembers that
// this member has served clients, the data is lost, and confirm stops this member. After an error, the caller must call
// confirm again.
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
		// Either this member or the peer has the wrong flags, so the peer's answer does not count. The cluster has not
		// served clients yet, so we cannot tell which of the two is wrong. Keep running, and let the caller ask again.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster with a peer that assigns keys to raft groups differently",
				"peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// The peer says that we are new, but we might both have lost our data. If the peer remembers that any member
		// has served clients, the peer still has its data, and its word is enough. Otherwise a quorum must agree,
		// counting ourselves.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("the raft log is empty; waiting for more peers to confirm " +
			"that this member is new, to rule out data loss")
	case g.unconfirmed.Load():
		// The peer remembers that we have served clients, yet our raft log is empty. So we have lost our data.
		//
		// NB: this case checks g.unconfirmed again. While we waited for the peer's answer, we may have been confirmed
		// as a new member, and begun to serve. That would explain the answer.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
