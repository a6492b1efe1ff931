package member

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
)

// amnesiaGuard keeps a founding member with a new log out of raft, until another member confirms that it has never
// served. A member that has lost its data has forgotten its votes and the writes that it acknowledged, so it could
// help to elect a leader that lacks them.
//
// checkNew and checkRestored ask the same question earlier, but they let the member start if nobody answers.
type amnesiaGuard struct {
	*env
	network *network

	// unconfirmed is set while raft messages must be dropped.
	unconfirmed atomic.Bool
}

// arm sets g.unconfirmed if this member has never taken part in an election.
func (g *amnesiaGuard) arm(core *replica) {
	g.unconfirmed.Store(!g.id.Joined && len(g.id.Voters) > 1 && core.log.IsUnused())
}

// confirm asks another member whether this member has served before. If it has, confirm stops this member.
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
	switch {
	case len(answer.Members) == 0:
		return fmt.Errorf("member %s is still joining, and does not know the members", FormatID(other))
	case !hasServed(self):
		g.unconfirmed.Store(false)
	case g.unconfirmed.Load(): // If it is not set, this member may have served since it asked.
		g.fail(fmt.Errorf("member %[1]s has run before, but has lost its data, so it cannot rejoin with its old identity: "+
			"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again", FormatID(self.ID), g.cfg.Dir))
	}
	return nil
}
