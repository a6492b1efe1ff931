package guard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// starting is a member that is not ready, and is connected to member 2.
type starting struct{ Member }

func (starting) IsReady() bool                   { return false }
func (starting) Connected() map[uint64]time.Time { return map[uint64]time.Time{2: {}} }

func TestAllowsVote(t *testing.T) {
	const core = mvcc.CoreGroup
	at := func(index uint64) raftlog.Position { return raftlog.Position{Index: index, Term: 2} }
	g := &Gate{cfg: Config{Member: starting{}}}
	g.vouchers = map[uint64]group.Ends{2: {core: {Last: at(20), Committed: at(10)}}, 3: {core: {Committed: at(30)}}}
	require.False(t, g.AllowsVote(core, at(9), 3))
	require.True(t, g.AllowsVote(core, at(10), 3), "neither uncommitted entries nor an absent member may delay an election")

	g.floor = group.Ends{core: {Last: at(30), Term: 5}}
	require.False(t, g.AllowsVote(core, at(29), 6))
	require.False(t, g.AllowsVote(core, at(30), 5), "the member may have voted in that term")
	require.True(t, g.AllowsVote(core, at(30), 0))
	require.True(t, g.AllowsVote(core, at(30), 6))
}

// By the next call the log may end with the leader's own entries, which prove nothing.
func TestFailedCallRepeatsLogOfStart(t *testing.T) {
	g := &Gate{env: node.New(node.Config{}), cfg: Config{Peers: peer.New(peer.Config{MemberID: 1})}}
	c := &contact{id: 2}
	defer g.cfg.Peers.Close()
	g.opened.Last = map[mvcc.GroupID]group.Fingerprint{mvcc.CoreGroup: {Index: 7, Term: 2}}
	require.ErrorIs(t, g.exchange(t.Context(), c, true), peer.ErrNotSent)
	require.Equal(t, g.opened, g.requestFor(c, true))
}
