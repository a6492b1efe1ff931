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

// amnesiaGuard keeps a member that has lost its data out of raft. Such a member could help to elect a leader that lacks
// acknowledged writes.
//
// An initial member with an empty log cannot tell whether it is new or has lost its data. So it drops all raft messages
// until its peers confirm that it has never served (see [hasServed]).
//
// checkNew and checkRestored make a similar check, but they let the member start if no peer answers.
type amnesiaGuard struct {
	*env
	backend *backend
	network *network

	// unconfirmed is set until enough peers confirm that this member is new.
	unconfirmed atomic.Bool
	// warnedOf holds the IDs of the peers whose mismatched routes have been logged.
	warnedOf sync.Map

	mu sync.Mutex // guards confirmedBy; no other lock is taken while it is held
	// confirmedBy holds the IDs of the peers that have confirmed that this member has never served clients.
	confirmedBy map[uint64]bool
}

// looksNew reports whether this member is one of several initial members, and its raft log is unused.
func (g *amnesiaGuard) looksNew() bool {
	return !g.id.Joined && len(g.id.Voters) > 1 && g.backend.core.log.IsUnused()
}

// arm makes this member drop raft messages if it may have lost its data.
//
// REQUIRES: forceNewCluster has run.
func (g *amnesiaGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

// awaitUsedLog blocks while this member looks new. Call it before publishing the client URLs: after a restart,
// published URLs and an empty log would look like data loss.
func (g *amnesiaGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks a peer whether this member is new, and stops the member if it has lost its data. After an error, the
// caller must try again.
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
		// The cluster has not served yet, so we cannot tell whose flags are wrong. Keep running, and ask again.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster with a peer that assigns keys to raft groups differently",
				"peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// The peer says that we are new, but it may have lost its own data. One peer is enough if it remembers any
		// member serving. Otherwise we need a quorum, including ourselves.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("the raft log is empty; waiting for more peers to confirm " +
			"that this member is new, to rule out data loss")
	case g.unconfirmed.Load():
		// We have served before, yet our log is empty.
		//
		// NB: g.unconfirmed is checked again, because we may have been confirmed and begun to serve during the call.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
