package cluster

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startWithoutWaiting starts member i of a new cluster, and does not wait for it.
func startWithoutWaiting(t *testing.T, binary *server.Binary, peerURLs []string, i int, args ...string) *server.Server {
	t.Helper()
	s, err := server.New(server.Config{
		Binary: binary.Path, DataDir: filepath.Join(t.TempDir(), "data"), Name: server.MemberName(i),
		PeerURL: peerURLs[i], InitialCluster: server.InitialCluster(peerURLs), Args: args,
	})
	require.NoError(t, err)
	require.NoError(t, s.StartAsync())
	t.Cleanup(func() { server.End(t, s) })
	return s
}

// TestOneWayPeerConnectivity runs two members, of which only one can connect to the other. Each leads in turn.
func TestOneWayPeerConnectivity(t *testing.T) {
	binary := program(t)
	const steady = "--election-timeout=3000"
	work := func(t *testing.T, members ...*server.Server) {
		t.Helper()
		require.NoError(t, server.Cluster(members).AwaitServing(t.Context()))
		writesDuring(t, members, func() {})
		leader, _, others := roles(t, members)
		c := clientOf(t, leader)
		other, err := c.Status(t.Context(), others[0].Endpoint())
		require.NoError(t, err)
		_, err = c.MoveLeader(t.Context(), other.Header.MemberId)
		require.NoError(t, err)
		writesDuring(t, members, func() {})
	}
	for name, silent := range map[string]bool{"refused": false, "dropped": true} {
		t.Run(name, func(t *testing.T) {
			urls, err := server.FreeURLs(3)
			require.NoError(t, err)
			if silent {
				l, err := ports.Listen()
				require.NoError(t, err)
				t.Cleanup(func() { _ = l.Close() })
				urls[1] = "http://" + l.Addr().String()
			}
			work(t, startWithoutWaiting(t, binary, urls[:2], 0, steady), startWithoutWaiting(t, binary, urls[:2], 1, steady, "--listen-peer-urls="+urls[2]))
		})
	}
	t.Run("certificate", func(t *testing.T) {
		addrs, err := ports.Free(2)
		require.NoError(t, err)
		// The second member's certificate names only 127.0.0.2, but its outgoing connections come from 127.0.0.1.
		urls := []string{"https://" + addrs[0], "https://" + strings.Replace(addrs[1], "127.0.0.1", "127.0.0.2", 1)}
		ca := newAuthority(t, t.TempDir())
		require.NoError(t, ca.Issue("second", "member", "127.0.0.2"))
		work(t, startWithoutWaiting(t, binary, urls, 0, append(ca.flags(), steady)...), startWithoutWaiting(t, binary, urls, 1,
			append(ca.flags(), steady, "--peer-cert-file="+ca.Path("second.crt"), "--peer-key-file="+ca.Path("second.key"))...))
	})
}

// ownAddress returns an IPv4 address of this machine that is not a loopback address.
func ownAddress(t *testing.T) string {
	t.Helper()
	addrs, err := net.InterfaceAddrs()
	require.NoError(t, err)
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			return n.IP.String()
		}
	}
	t.Skip("this machine has only loopback addresses")
	return ""
}

// TestSetMemberLocalAddr checks the source address of a member's outgoing peer connections. The test itself listens on
// the peer's URL.
func TestSetMemberLocalAddr(t *testing.T) {
	binary := program(t)
	own := ownAddress(t)
	for on, want := range map[bool]string{true: own, false: "127.0.0.1"} {
		l, err := ports.Listen()
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		context.AfterFunc(ctx, func() { _ = l.Close() })
		free, err := server.FreeURLs(1)
		require.NoError(t, err)
		urls := []string{strings.Replace(free[0], "127.0.0.1", own, 1), "http://" + l.Addr().String()}
		s := startWithoutWaiting(t, binary, urls, 0, "--listen-peer-urls="+free[0], fmt.Sprint("--feature-gates=SetMemberLocalAddr=", on))
		for range 3 { // The first connection checks whether the cluster exists; the others carry raft messages.
			c, err := l.Accept()
			require.NoError(t, err)
			require.Equal(t, want, c.RemoteAddr().(*net.TCPAddr).IP.String())
			require.NoError(t, c.Close())
		}
		require.NoError(t, s.Kill())
		cancel()
	}
}
