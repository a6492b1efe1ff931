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

// amnesiaGuard keeps a founding member with an unused log out of raft until enough peers confirm that it has never
// served. A member that has lost its data has forgotten its votes and the writes that it acknowledged, so it could
// help to elect a leader that lacks them. A peer with different routes does not count, because the two members would
// store the same key in different groups.
//
// checkNew and checkRestored ask the same question earlier, but they let the member start if nobody answers.
type amnesiaGuard struct {
	*env
	backend *backend
	network *network

	// unconfirmed is set while raft messages must be dropped.
	unconfirmed atomic.Bool
	// warnedOf holds the IDs of the peers whose different routes have been logged.
	warnedOf sync.Map

	mu sync.Mutex // guards confirmedBy; no other lock is taken while it is held
	// confirmedBy holds the peers that have no record of this member having served.
	confirmedBy map[uint64]bool
}

// looksNew reports whether this member is one of several founders, and has never stored a term or an entry.
func (g *amnesiaGuard) looksNew() bool {
	return !g.id.Joined && len(g.id.Voters) > 1 && g.backend.core.log.IsUnused()
}

// arm starts the guard. REQUIRES: forceNewCluster has run.
func (g *amnesiaGuard) arm() { g.unconfirmed.Store(g.looksNew()) }

// awaitUsedLog waits until this member no longer looks new. The member must not publish its client URLs earlier.
// Otherwise a power failure could leave it recorded as having served, but with an unused log, which looks like data
// loss.
func (g *amnesiaGuard) awaitUsedLog(ctx context.Context) (err error) {
	for g.looksNew() && err == nil {
		err = g.await(ctx, nil, g.cfg.TickInterval)
	}
	return err
}

// confirm asks another member whether this member has served before. If it has, confirm stops this member. An error
// means that the question must be repeated.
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
		return fmt.Errorf("member %s is still joining, and does not know the members", FormatID(other))
	case mismatch != nil && slices.ContainsFunc(answer.Members, hasServed):
		g.fail(mismatch)
	case mismatch != nil:
		// Either member may have the wrong flags. Keep asking until one side has formed a cluster.
		if _, warned := g.warnedOf.LoadOrStore(other, true); !warned {
			g.cfg.Logger.Warn("cannot form a cluster with a member", "peer", FormatID(other), "error", mismatch)
		}
		return mismatch
	case !hasServed(self):
		g.mu.Lock()
		defer g.mu.Unlock()
		// If the other member knows of no member that has served, it may have lost its own data. So wait until this
		// member and those that have confirmed form a quorum.
		if g.confirmedBy[other] = true; slices.ContainsFunc(answer.Members, hasServed) || len(g.confirmedBy) >= len(g.id.Voters)/2 {
			g.unconfirmed.Store(false)
			return nil
		}
		return errors.New("too few members have answered")
	case g.unconfirmed.Load(): // Another peer may have confirmed this member during the call.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
