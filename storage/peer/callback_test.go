package peer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// oneWayPair connects two members. Member a cannot dial member b. Member b dials member a through the proxy p.
func oneWayPair(t *testing.T, h *handler, change ...func(*peer.Config)) (a, b *node, p *proxy) {
	t.Helper()
	unhurried := func(c *peer.Config) {
		c.Dial.Timeout = testTimeout
		c.MaxSilence = time.Hour
	}
	a = start(t, 1, &handler{}, append(change, unhurried)...)
	b = start(t, 2, h, unhurried)
	p = newProxy(t, a)
	a.SetPeer(2, []string{"unix://nowhere:1"})
	b.SetPeer(1, []string{p.URL()})
	a.expect(t, "connected 2")
	b.expect(t, "connected 1")
	return a, b, p
}

func TestCallbackCarriesMessages(t *testing.T) {
	raft := make(chan string, 1)
	a, b, p := oneWayPair(t, &handler{raft: func(_ uint64, _ uint16, p []byte) { raft <- string(p) }})
	for range 3 {
		a.Send(2, 1, []byte("message"), false)
		require.Equal(t, "message", receive(t, raft))
		reply, err := a.Call(t.Context(), 2, 1, []byte("echo"))
		require.NoError(t, err)
		require.Equal(t, "echo", string(reply))
		p.cut()
		a.await(t, "connected 2")
	}
	b.Close()
	a.expect(t, "lost 2")
}

func TestCallbackCarriesSnapshots(t *testing.T) {
	giving, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	a, _, _ := oneWayPair(t, &handler{snapshot: func(ctx context.Context, from uint64, header []byte, next func() ([]byte, error)) error {
		switch string(header) {
		case "refuse":
			return errors.New("no room")
		case "hang":
			giveUp()
			<-ctx.Done()
		}
		return new(handler).Snapshot(ctx, from, header, next)
	}})
	for range 40 {
		// Each snapshot makes the receiver dial back. Send enough to hit the limit on such connections if they leak.
		require.NoError(t, a.SendSnapshot(t.Context(), 2, nil, chunks(3, 1<<10)))
	}
	const endless = -1
	require.ErrorContains(t, a.SendSnapshot(t.Context(), 2, []byte("refuse"), chunks(endless, 64<<10)), "no room")
	require.ErrorIs(t, a.SendSnapshot(giving, 2, []byte("hang"), chunks(endless, 64<<10)), peer.ErrUnknown)
}

func TestBrokenCallbackDoesNotReportLost(t *testing.T) {
	a, _, p := oneWayPair(t, &handler{}, func(c *peer.Config) { c.RedialMax = time.Hour })
	p.Refuse(true)
	p.cut()
	p.awaitRefusals(t, 3)
	p.Refuse(false)
	a.expect(t, "connected 2")
}

// Member 1 does not know the URLs of member 2 at first, so it asks member 2 to open the connection. Once member 1 has
// learned the URLs, it must notice at once when member 2 stops.
func TestUnknownPeer(t *testing.T) {
	unhurried := func(c *peer.Config) {
		c.Dial.Timeout = testTimeout
		c.MaxSilence = time.Hour
		c.RedialMax = time.Hour
	}
	a := start(t, 1, &handler{}, unhurried)
	b := start(t, 2, &handler{})
	a.SetPeer(3, []string{"unix://nowhere:1"})
	b.SetPeer(1, []string{a.url})
	a.expect(t, "connected 2")
	reply, err := a.Call(t.Context(), 2, 1, []byte("echo"))
	require.NoError(t, err)
	require.Equal(t, "echo", string(reply))

	a.SetPeer(2, []string{b.url})
	b.Close()
	a.expect(t, "lost 2")
}
