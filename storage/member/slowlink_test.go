package member_test

import (
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// slowListener delays the handshake of each connection beyond the default timeout of 2 s.
type slowListener struct{ net.Listener }

func (l slowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &slowConn{Conn: c}, nil
}

type slowConn struct {
	net.Conn
	delay sync.Once
}

func (c *slowConn) Read(b []byte) (int, error) {
	c.delay.Do(func() { <-clock.Real{}.After(2500 * time.Millisecond) })
	return c.Conn.Read(b)
}

// A longer election timeout also gives the members more time to connect and to join.
func TestSlowHandshake(t *testing.T) { simulate(t, testSlowHandshake) }

func testSlowHandshake(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) {
		cfg.ElectionTicks = 300
		cfg.PeerListeners[0] = slowListener{cfg.PeerListeners[0]}
	})
	c.nodes[0].put("k", "v")
	added := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	c.open(added)
	require.Equal(t, "v", added.get("k"))
}
