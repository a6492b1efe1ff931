package guard

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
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
	g := &Gate{env: node.New(node.Config{}), cfg: Config{Replicas: &replica.Set{}, Peers: peer.New(peer.Config{MemberID: 1})}}
	c := &contact{id: 2}
	defer g.cfg.Peers.Close()
	g.opened.Last = map[mvcc.GroupID]group.Fingerprint{mvcc.CoreGroup: {Index: 7, Term: 2}}
	require.ErrorIs(t, g.exchange(t.Context(), c, true), peer.ErrNotSent)
	require.Equal(t, g.opened, g.requestFor(c, true))
}

// refuser is a peer that fails each call.
type refuser struct {
	peer.Handler // Only the methods below are used.
	connected    chan struct{}
}

func (refuser) Admit(uint64) error { return nil }
func (refuser) Lost(uint64)        {}

func (r refuser) Connected(uint64) {
	select {
	case r.connected <- struct{}{}:
	default:
	}
}

func (refuser) Call(context.Context, uint64, byte, []byte) ([]byte, error) {
	return nil, errors.New("unknown request type")
}

func TestRefusalVouchesForNothing(t *testing.T) {
	l, err := ports.Listen()
	require.NoError(t, err)
	other := peer.New(peer.Config{ClusterID: 1, MemberID: 2, Handler: refuser{}, Listeners: []net.Listener{l}})
	defer other.Close()
	go func() { _ = other.Serve() }()
	connected := make(chan struct{}, 1)
	peers := peer.New(peer.Config{ClusterID: 1, MemberID: 1, Handler: refuser{connected: connected}})
	defer peers.Close()
	peers.SetPeer(2, []string{"http://" + l.Addr().String()})
	<-connected

	g := &Gate{env: node.New(node.Config{}), cfg: Config{Replicas: &replica.Set{}, Peers: peers}}
	g.state.Store(gateUnvouched)
	c := &contact{id: 2}
	require.ErrorAs(t, g.exchange(t.Context(), c, true), new(*peer.RemoteError))
	require.False(t, c.agreed)
	require.True(t, g.IgnoresRaft(2))
}
