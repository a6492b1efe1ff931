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
// An initial member with an empty raft log is either new or has lost its data. So it drops all raft messages until
// enough peers confirm that it has never served clients. Peers that assign keys to groups differently do not count.
//
// During startup, checkNew and checkRestored also ask the peers whether this member has served clients. Those checks
// are not enough, because they let the member start if no peer answers.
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

// arm makes this member drop raft messages if it may have lost its data (see [amnesiaGuard.looksNew]). The member
// accepts messages again once enough peers confirm that it has never served clients, and so had no data to lose.
//
// REQUIRES: forceNewCluster has run.
func (g *amnesiaGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

// awaitUsedLog blocks until this member's raft log holds a term or an entry. Only an initial member of a multi-member
// cluster has to wait (see [amnesiaGuard.looksNew]).
//
// Call it before publishing the member's client URLs, because peers take published URLs as proof that the member has
// had data. A member that published them and then restarted with an empty log would seem to have lost its data.
func (g *amnesiaGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks a peer whether this member, whose raft log is empty, is really new. If the member has served clients
// before, it has lost its data and is stopped. After an error, the caller must call confirm again.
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
		// This member and the peer assign keys to groups differently, so one of them has the wrong flags. Only a
		// running cluster can settle which one, and the peer knows of no member that has served clients. So do not stop
		// this member. Return an error, which makes the caller ask again.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster with a peer that assigns keys to raft groups differently",
				"peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// The peer says that this member is new, but the peer may have lost its data too. If the peer knows of any
		// member that has served clients, the peer still has its data, so trust it. Otherwise wait for more
		// confirmations, until they form a quorum together with this member.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("this member has an empty raft log, and is waiting for more peers to confirm " +
			"that it is new and has not lost its data")
	case g.unconfirmed.Load():
		// The peer knows that this member has served clients, yet this member's raft log is empty. So this member has
		// lost its data.
		//
		// NB: g.unconfirmed is checked again here, because other peers may have confirmed this member as new during the
		// call to this peer.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
