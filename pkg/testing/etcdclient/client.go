package etcdclient

import (
	"crypto/tls"
	"math"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// New returns a client that logs nothing and is closed when the test ends. It overwrites cfg.Endpoints and cfg.Logger.
func New(tb testing.TB, cfg clientv3.Config, endpoints ...string) *clientv3.Client {
	tb.Helper()
	cfg.Endpoints = endpoints
	cfg.Logger = zap.NewNop()
	c, err := clientv3.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() }) // Close fails if the test has already closed the client.
	return c
}

// QuickReconnect makes a connection find a restarted member within a tenth of a second.
func QuickReconnect() grpc.DialOption {
	return grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: retryPause / 10, Multiplier: 1.2, MaxDelay: retryPause},
		MinConnectTimeout: time.Minute,
	})
}

// Connect returns a connection to each endpoint, which repeats no request by itself. config is nil without TLS. The
// connections are closed when the test ends.
func Connect(tb testing.TB, config *tls.Config, endpoints ...string) (connections Admin) {
	tb.Helper()
	security := insecure.NewCredentials()
	if config != nil {
		security = credentials.NewTLS(config)
	}
	for _, endpoint := range endpoints {
		_, address, _ := strings.Cut(endpoint, "://")
		conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(security), QuickReconnect(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(func() { _ = conn.Close() })
		connections = append(connections, conn)
	}
	return connections
}
