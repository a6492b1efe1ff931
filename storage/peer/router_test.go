package peer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A restarted member can get a peer's pulse before its own connection to that peer is open.
func TestDetourEndsWhenLinkOpens(t *testing.T) {
	transport := &Transport{cfg: Config{MemberID: 1}, clock: clock.Real{}}
	transport.peers.Store(&map[uint64]*peer{2: {}, 3: {}})
	r := &router{t: transport, neighbors: map[uint64]neighbor{}, pulsedAt: map[uint64]time.Time{}}
	open := func(to uint64) {
		s := new(outbound)
		s.control.Store(&outbound{session: session{out: newOutbox(10, 1<<10)}})
		transport.peer(to).session.Store(s)
		r.controlOpened(to)
	}
	open(2)
	require.NoError(t, r.receivePulse(2, pulse{true, []path{{2, 3}}}.encode()))
	require.NoError(t, r.receivePulse(3, pulse{true, nil}.encode()))
	require.Equal(t, path{1, 2, 3}, r.detour(3))
	open(3)
	require.Nil(t, r.detour(3))
}
