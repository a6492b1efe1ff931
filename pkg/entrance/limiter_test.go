package entrance

import (
	"bytes"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// fakeConn is the server's end of a connection from an address.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(c.from), Port: 1}
}

func (c *fakeConn) Read(b []byte) (int, error) { return copy(b, "x"), nil }

func (c *fakeConn) Close() error {
	c.closed = true
	return nil
}

// limiterRig wraps a Limiter with a manual clock and a captured log.
type limiterRig struct {
	*Limiter
	t     *testing.T
	clock *clock.Manual
	log   bytes.Buffer
}

func newLimiterRig(t *testing.T, open, pending int) *limiterRig {
	t.Helper()
	r := &limiterRig{t: t, clock: clock.NewManual(time.Unix(1, 0))}
	r.Limiter = New(Config{
		MaxOpen: open, MaxPending: pending, Clock: r.clock, Logger: slog.New(slog.NewTextHandler(&r.log, nil)),
	})
	return r
}

// connect passes a connection from the given address to Limiter.Admit. If sentData is set, the connection has
// already sent data.
func (r *limiterRig) connect(from string, sentData bool) (c *fakeConn, g *Slot, ok bool) {
	r.t.Helper()
	c = &fakeConn{from: from}
	watched := &conn{Wrapper: Wrapper{c}}
	if sentData {
		_, err := watched.Read(make([]byte, 1))
		require.NoError(r.t, err)
	}
	g, ok = r.Admit(watched)
	return c, g, ok
}

// TestOldestSilentConnectionIsEvicted checks that the oldest silent connection is evicted first. A connection that has
// sent data is evicted only after gracePeriod.
func TestOldestSilentConnectionIsEvicted(t *testing.T) {
	r := newLimiterRig(t, 100, 4)
	speaking, _, ok := r.connect("10.0.0.1", true)
	require.True(t, ok)
	silent, _, ok := r.connect("10.0.0.2", false)
	require.True(t, ok)
	late, _, ok := r.connect("10.0.0.3", false)
	require.True(t, ok)
	_, known, ok := r.connect("10.0.0.4", true)
	require.True(t, ok)
	require.Equal(t, 4, r.NumPending())

	for _, victim := range []*fakeConn{silent, late} {
		require.False(t, victim.closed)
		_, _, ok = r.connect("10.0.0.5", true)
		require.True(t, ok)
		require.True(t, victim.closed)
		require.Equal(t, 4, r.NumPending())
		require.Equal(t, 4, r.NumOpen())
	}
	require.EqualValues(t, 2, r.Dropped())
	require.Contains(t, r.log.String(), "address=10.0.0.2:1")

	_, _, ok = r.connect("10.0.0.6", true)
	require.False(t, ok, "no pending connection is silent")
	require.EqualValues(t, 1, r.Refused())
	r.clock.Advance(gracePeriod)
	known.MarkEstablished()
	_, _, ok = r.connect("10.0.0.6", true)
	require.True(t, ok)
	require.False(t, speaking.closed, "there was room")
	_, _, ok = r.connect("10.0.0.7", true)
	require.True(t, ok)
	require.True(t, speaking.closed, "its patience has expired")
}

// TestPerAddressLimit opens a new connection from an address that is at its limit. The new connection must
// either evict another connection from the same address, or be refused.
func TestPerAddressLimit(t *testing.T) {
	r := newLimiterRig(t, 8, 4)
	const (
		greedy = "2001:db8::1"
		other  = "10.0.0.1"
	)
	first, _, ok := r.connect(other, false)
	require.True(t, ok)
	for i := range 20 {
		// Addresses in one IPv6 network count as one address.
		_, _, ok := r.connect([]string{greedy, "2001:db8::2"}[i%2], false)
		require.True(t, ok)
	}
	require.False(t, first.closed)
	require.Equal(t, 4, r.NumPending())

	// Only pending connections are evicted. So if an address has reached its limit and none of its connections is
	// pending, a new connection from that address is refused.
	r = newLimiterRig(t, 8, 4)
	var slots []*Slot
	for range 6 {
		_, g, ok := r.connect(greedy, true)
		require.True(t, ok)
		g.MarkEstablished()
		slots = append(slots, g)
	}
	_, _, ok = r.connect(greedy, true)
	require.False(t, ok)
	for range 2 {
		_, g, ok := r.connect(other, true)
		require.True(t, ok)
		g.MarkEstablished()
	}
	_, _, ok = r.connect("10.0.0.2", true)
	require.False(t, ok, "full")
	slots[0].Release()
	slots[0].Release()
	require.Equal(t, 7, r.NumOpen())
	_, _, ok = r.connect(greedy, true)
	require.True(t, ok)
	require.Len(t, r.hosts, 2)
}

// TestClose: pending connections are closed, and new ones are refused.
func TestClose(t *testing.T) {
	r := newLimiterRig(t, 8, 4)
	pending, g, ok := r.connect("10.0.0.1", true)
	require.True(t, ok)
	known, settled, ok := r.connect("10.0.0.1", true)
	require.True(t, ok)
	settled.MarkEstablished()
	r.Close()
	require.True(t, pending.closed)
	require.False(t, known.closed)
	_, _, ok = r.connect("10.0.0.1", true)
	require.False(t, ok)
	g.Release()
	settled.Release()
	require.Zero(t, r.NumOpen())
	require.Empty(t, r.hosts)
}
