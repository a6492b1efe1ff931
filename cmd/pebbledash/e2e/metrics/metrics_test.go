package metrics

import (
	"context"
	"flag"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected files")

// longElectionTimeoutFlag prevents elections on a busy machine. An election would make writes fail, and change the raft
// terms.
const longElectionTimeoutFlag = "--election-timeout=5000"

// scrape is one member's /metrics.
type scrape struct {
	text     string
	families map[string]*dto.MetricFamily
}

func read(t *testing.T, s *server.Server) scrape {
	t.Helper()
	text, err := server.Fetch(t.Context(), nil, s.Endpoint()+"/metrics")
	require.NoError(t, err)
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	require.NoError(t, err)
	return scrape{text, families}
}

// runAndScrape starts a cluster of n members, exercises everything that is counted, and returns each member's metrics.
func runAndScrape(t *testing.T, binary *server.Binary, n int, args ...string) []scrape {
	t.Helper()
	members := server.RunCluster(t, server.Config{Binary: binary.Path, Args: append([]string{"--metrics=extensive"}, args...)}, n)
	var scrapes []scrape
	for _, m := range members {
		sendWorkload(t, m)
	}
	for _, m := range members {
		c := client(t, m)
		_, err := c.Get(t.Context(), "\x00", clientv3.WithFromKey(), clientv3.WithCountOnly())
		require.NoError(t, err) // This linearizable read makes the member catch up.
		scrapes = append(scrapes, read(t, m))
	}
	return scrapes
}

func client(t *testing.T, m *server.Server) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{}, m.Endpoint())
}

func sendWorkload(t *testing.T, m *server.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	c := client(t, m)

	watch := c.Watch(ctx, "/registry/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	created := <-watch
	require.NoError(t, created.Err())
	lease, err := c.Grant(ctx, 600)
	require.NoError(t, err)
	_, err = c.KeepAliveOnce(ctx, lease.ID)
	require.NoError(t, err)
	for _, key := range []string{"/registry/pods/a/b", "/registry/events/a/b", "/registry/configmaps/a/b"} {
		_, err = c.Put(ctx, key, "v", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
		_, err = c.Get(ctx, key)
		require.NoError(t, err)
	}
	_, err = c.Txn(ctx).If(clientv3.Compare(clientv3.Version("/registry/pods/a/b"), ">", 0)).
		Then(clientv3.OpPut("/registry/pods/a/b", "w", clientv3.WithLease(lease.ID)),
			clientv3.OpPut("/registry/events/a/b", "w", clientv3.WithLease(lease.ID))).Commit()
	require.NoError(t, err)
	_, err = c.Put(ctx, "/registry/pods/a/c", "v")
	require.NoError(t, err)
	deleted, err := c.Delete(ctx, "/registry/configmaps/", clientv3.WithPrefix())
	require.NoError(t, err)
	_, err = c.Compact(ctx, deleted.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	_, err = c.HashKV(ctx, m.Endpoint(), 0)
	require.NoError(t, err)
	_, err = c.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	for events := 0; events < 9; {
		r, ok := <-watch
		require.True(t, ok, "the watch has ended after %d events", events)
		require.NoError(t, r.Err())
		events += len(r.Events)
	}
}

// As in etcd, a follower's own metrics count the writes sent to it: as pending while they wait, and as failed
// when they fail.
func TestFailedWrites(t *testing.T) {
	members := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{longElectionTimeoutFlag}}, 3)
	is := func(m *server.Server, name string, want int) bool {
		got, _ := value(read(t, m), "etcd_server_"+name, nil)
		return int(got) == want
	}
	follower := members[slices.IndexFunc(members, func(m *server.Server) bool { return is(m, "is_leader", 0) })]
	c := client(t, follower)
	_, err := c.Put(t.Context(), "k", "v")
	require.NoError(t, err)
	failed, _ := value(read(t, follower), "etcd_server_proposals_failed_total", nil)
	for _, m := range members {
		if m != follower {
			require.NoError(t, m.Kill())
		}
	}
	// Wait until the follower has noticed that it has no leader. Before that, it could try to forward a write,
	// and the write would fail at once.
	require.Eventually(t, func() bool { return is(follower, "has_leader", 0) }, time.Minute, 10*time.Millisecond)
	const writes = 10
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range writes {
		wg.Go(func() {
			_, err := c.Put(ctx, "k", "v")
			assert.Error(t, err)
		})
	}
	require.Eventually(t, func() bool { return is(follower, "proposals_pending", writes) }, time.Minute, 10*time.Millisecond)
	cancel()
	wg.Wait()
	require.Eventually(t, func() bool {
		return is(follower, "proposals_pending", 0) && is(follower, "proposals_failed_total", int(failed)+writes)
	}, time.Minute, 10*time.Millisecond)
}

// TestMetrics starts a single member and a cluster of three, and runs all checks on their metrics.
func TestMetrics(t *testing.T) {
	binary := server.PebbledashOnly(t)
	one := runAndScrape(t, binary, 1)[0]
	three := runAndScrape(t, binary, 3, longElectionTimeoutFlag)
	t.Run("etcd", func(t *testing.T) { testEtcd(t, append(three, one)) })
	t.Run("mixin", func(t *testing.T) { testMixin(t, one, three) })
	t.Run("lint", func(t *testing.T) { testLint(t, append(three, one)) })
	t.Run("page", func(t *testing.T) { testPage(t, append(three, one)) })
	t.Run("values", func(t *testing.T) { testValues(t, one, three) })
}
