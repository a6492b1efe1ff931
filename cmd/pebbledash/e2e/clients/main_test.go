package clients

import (
	"context"
	"flag"
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/grpclog"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// testTimeout bounds every wait.
const testTimeout = 30 * time.Second

// target is the program under test. It is set once, before any test runs.
var target *server.Binary

func TestMain(m *testing.M) {
	flag.Parse()
	// Silence gRPC, which would log an error for each killed server.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	os.Exit(server.RunTests(m, &target))
}

// startMember starts a single member, and returns a client for it.
func startMember(t *testing.T) *clientv3.Client {
	t.Helper()
	return dial(t, server.Run(t, server.Config{Binary: target.Path}).Endpoint())
}

func dial(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{DialTimeout: testTimeout}, endpoints...)
}

// timeoutContext returns a context that ends after testTimeout.
func timeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func session(t *testing.T, c *clientv3.Client) *concurrency.Session {
	t.Helper()
	s, err := concurrency.NewSession(c, concurrency.WithTTL(60))
	require.NoError(t, err)
	return s
}

func put(t *testing.T, kv clientv3.KV, key, value string) *clientv3.PutResponse {
	t.Helper()
	r, err := kv.Put(timeoutContext(t), key, value)
	require.NoError(t, err)
	return r
}

// watch returns a function that waits for the next event of the keys below prefix.
func watch(t *testing.T, w clientv3.Watcher, prefix string) (next func() *clientv3.Event) {
	t.Helper()
	events := w.Watch(timeoutContext(t), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	require.True(t, (<-events).Created)
	return func() *clientv3.Event {
		t.Helper()
		r := <-events
		require.Len(t, r.Events, 1, "%v", r.Err())
		return r.Events[0]
	}
}

// get returns a key's value.
func get(t *testing.T, kv clientv3.KV, key string) string {
	t.Helper()
	r, err := kv.Get(timeoutContext(t), key)
	require.NoError(t, err)
	if len(r.Kvs) == 0 {
		return "nothing"
	}
	return string(r.Kvs[0].Value)
}
