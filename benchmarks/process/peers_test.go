//go:build linux

package process

import (
	"io"
	"net"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPeerTrafficCountsOnlyPeers(t *testing.T) {
	connect := func() (dialed, accepted net.Conn) {
		listener, err := net.Listen("tcp4", "127.0.0.1:0")
		require.NoError(t, err)
		defer listener.Close()
		dialed, err = net.Dial("tcp4", listener.Addr().String())
		require.NoError(t, err)
		accepted, err = listener.Accept()
		require.NoError(t, err)
		t.Cleanup(func() {
			_ = dialed.Close()
			_ = accepted.Close()
		})
		return dialed, accepted
	}
	send := func(from, to net.Conn) {
		_, err := from.Write(make([]byte, 100))
		require.NoError(t, err)
		_, err = io.ReadFull(to, make([]byte, 100))
		require.NoError(t, err)
	}
	follower, leader := connect()
	client, server := connect()
	read := func() PeerTraffic {
		traffic := PeerTraffic{}
		require.NoError(t, traffic.addSockets(os.Getpid(), []string{leader.LocalAddr().String()}))
		return traffic
	}
	send(follower, leader)
	before := read()
	send(leader, follower)
	send(follower, leader)
	send(client, server)
	require.Equal(t, Traffic{Segments: 2, Bytes: 200}, read().Since(before))
}
