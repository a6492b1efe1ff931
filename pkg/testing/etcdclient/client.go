package etcdclient

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// New returns a client that logs nothing and is closed when the test ends. It overwrites cfg.Endpoints and cfg.Logger.
func New(tb testing.TB, cfg clientv3.Config, endpoints ...string) *clientv3.Client {
	tb.Helper()
	cfg.Endpoints, cfg.Logger = endpoints, zap.NewNop()
	c, err := clientv3.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() }) // Close fails if the test has already closed the client.
	return c
}
