package progress

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	root = "/registry/pods"
	pod  = root + "/shop/web"
)

// cache follows a watch of pods as kube-apiserver does, but never asks for progress.
type cache struct {
	watch clientv3.WatchChan
	// revision is the revision that the cache has reached.
	revision int64
	// version is the Version of the watched pod's key in the last event received.
	version       int64
	notifications int
}

func (c *cache) await(t *testing.T, revision int64) {
	t.Helper()
	for c.revision < revision {
		r, ok := <-c.watch
		require.True(t, ok, "the watch ended at revision %d, before the read's revision %d", c.revision, revision)
		require.NoError(t, r.Err())
		if r.IsProgressNotify() {
			require.Greater(t, r.Header.Revision, c.revision, "a progress notification did not advance the revision")
			c.revision = r.Header.Revision
			c.notifications++
		}
		for _, e := range r.Events {
			require.Greater(t, e.Kv.ModRevision, c.revision, "a progress notification was ahead of this event")
			require.Equal(t, c.version+1, e.Kv.Version)
			c.revision = e.Kv.ModRevision
			c.version = e.Kv.Version
		}
	}
}

// TestProgress reads and watches at each member, while clients write to two raft groups.
func TestProgress(t *testing.T) {
	binary := server.Program(t)
	if binary.Target == server.Etcd {
		t.Skip("etcd reports progress only on request")
	}
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " members"), func(t *testing.T) {
			// The long election timeout prevents elections on a busy machine. An election would make writes fail.
			args := []string{"--watch-progress-notify-interval=1h", "--election-timeout=5000"}
			members := server.RunCluster(t, server.Config{Binary: binary.Path, Args: args}, n)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			var writers sync.WaitGroup
			defer writers.Wait()
			defer cancel()
			var clients []*clientv3.Client
			var caches []*cache
			for _, m := range members {
				c := etcdclient.New(t, clientv3.Config{}, m.Endpoint())
				watch := c.Watch(ctx, root+"/", clientv3.WithPrefix(), clientv3.WithRev(2), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
				require.True(t, (<-watch).Created)
				clients = append(clients, c)
				caches = append(caches, &cache{watch: watch})
				awaitPeers(ctx, t, m, n-1)
			}
			for round := range 90 {
				client := clients[round%n]
				if round%2 == 0 { // This write races with the read.
					writers.Go(func() { _, _ = clients[0].Put(ctx, pod, "") })
				}
				_, err := client.Put(ctx, "/registry/leases/a/b", "")
				require.NoError(t, err)
				read, err := client.Get(ctx, root, clientv3.WithLimit(1))
				require.NoError(t, err)
				for _, c := range caches {
					c.await(t, read.Header.Revision)
				}
				writers.Wait()
			}
			for _, c := range caches {
				require.GreaterOrEqual(t, c.notifications, 45)
				require.EqualValues(t, 45, c.version)
			}
		})
	}
}

// awaitPeers waits until a member is connected to n peers. This wait is needed because two followers may
// already serve clients before they have connected to each other.
func awaitPeers(ctx context.Context, t *testing.T, m *server.Server, n int) {
	t.Helper()
	active := regexp.MustCompile(`(?m)^etcd_network_active_peers\{.*\} 1$`)
	require.NoError(t, wait.PollUntilContextCancel(ctx, 10*time.Millisecond, true, func(ctx context.Context) (bool, error) {
		metrics, err := server.Fetch(ctx, nil, m.Endpoint()+"/metrics")
		return len(active.FindAllString(metrics, -1)) == n, err
	}))
}
