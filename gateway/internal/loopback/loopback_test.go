package loopback

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"
)

func TestOnlyTrustedCallsRestorePeer(t *testing.T) {
	var l *Loopback
	seen := make(chan string, 1)
	server := grpc.NewServer(grpc.Creds(Credentials()), grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
		p, _ := peer.FromContext(l.RestorePeer(ctx, info.Header))
		seen <- p.Addr.String()
		return ctx, nil
	}))
	defer server.Stop()
	healthpb.RegisterHealthServer(server, health.NewServer())
	l = New(func(listener net.Listener) { go func() { _ = server.Serve(listener) }() })
	peerOf := func(ctx context.Context, dial func() (*grpc.ClientConn, error)) string {
		conn, err := dial()
		require.NoError(t, err)
		_, err = healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
		require.NoError(t, err)
		return <-seen
	}
	require.Empty(t, l.conns, "a connection was made before its first use")

	const (
		caller = "192.0.2.1"
		nobody = "bufconn"
	)
	ctx, release := l.OnBehalfOf(peer.NewContext(t.Context(), &peer.Peer{Addr: &net.IPAddr{IP: net.ParseIP(caller)}}))
	require.Equal(t, caller, peerOf(ctx, l.Trusted))
	require.Equal(t, nobody, peerOf(ctx, l.Untrusted))
	release()
	require.Equal(t, nobody, peerOf(ctx, l.Trusted))

	ctx = metadata.AppendToOutgoingContext(t.Context(), forwardedFor, "192.0.2.2, 192.0.2.3")
	require.Equal(t, "192.0.2.3", peerOf(ctx, l.Untrusted))

	l.Shutdown()
	_, err := l.Trusted()
	require.ErrorIs(t, err, ErrClosed)
	l.Close()
}
