package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestWatchesSurviveDeadLeader kills the leader below watches that require one, as kube-apiserver's do. The clients
// reopen them at the other members during the election. An error would make kube-apiserver list its resources again.
func TestWatchesSurviveDeadLeader(t *testing.T) {
	// With the long timeout, a busy machine does not make the election look like a lost quorum.
	members := server.RunCluster(t, server.Config{Binary: program(t).Path, Args: []string{"--election-timeout=10000"}}, 3)
	leader, _, others := roles(t, members)
	ctx := clientv3.WithRequireLeader(t.Context())
	watches := make([]clientv3.WatchChan, 30)
	for i := range watches {
		client := clientOf(t, leader)
		watches[i] = client.Watch(ctx, "key", clientv3.WithCreatedNotify())
		require.True(t, (<-watches[i]).Created)
		client.SetEndpoints(members.Endpoints()...)
	}

	require.NoError(t, leader.Kill())
	next, _, _ := roles(t, others)
	_, err := clientOf(t, next).Put(t.Context(), "key", "value")
	require.NoError(t, err)
	for _, watch := range watches {
		response := <-watch
		require.NoError(t, response.Err())
		require.Len(t, response.Events, 1)
	}
}
