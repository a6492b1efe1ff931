package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// Three members are one store, before and after their leader is killed. A write at one member can be read at once at
// the others, and each member reports the same changes in the same order.
func TestThreeMembers(t *testing.T) {
	t.Parallel()
	registerCase(t)
	// On a busy machine, a shorter timeout could cause an election that fails a write.
	members := server.RunCluster(t, server.Config{Binary: target.Path, Args: []string{"--election-timeout=3000"}}, 3)
	var h writtenHistory
	h.writeAtEach(t, members)

	i, _, err := etcdclient.Connect(t, nil, members.Endpoints()...).Leader(timeoutContext(t))
	require.NoError(t, err)
	leader := members[i]
	require.NoError(t, leader.Kill())
	survivors := members.Without(leader)
	for _, s := range survivors {
		awaitLeader(t, s)
	}
	h.writeAtEach(t, survivors)

	require.NoError(t, leader.Restart(t.Context()))
	h.writeAtEach(t, members)
	for _, s := range members {
		var watched []string
		for w := range clientOf(t, s).Watch(timeoutContext(t), "/registry/", clientv3.WithPrefix(), clientv3.WithRev(1)) {
			for _, e := range w.Events {
				watched = append(watched, describeChange(string(e.Kv.Key), string(e.Kv.Value), e.Kv.ModRevision))
			}
			if len(watched) >= len(h.changes) {
				break
			}
		}
		require.Equal(t, h.changes, watched, "the watch at %s", s.Name())
	}
}

func clientOf(t *testing.T, s *server.Server) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{DialTimeout: requestTimeout}, s.Endpoint())
}

// awaitLeader waits for a linearizable read at s. A read that has begun before the election can time out.
func awaitLeader(t *testing.T, s *server.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c := clientOf(t, s)
	require.NoError(t, etcdclient.Retry(ctx, func(ctx context.Context) error {
		_, err := c.Get(ctx, "/registry/")
		return err
	}))
}

// writtenHistory holds the acknowledged writes of TestThreeMembers.
type writtenHistory struct {
	changes []string
	// revision is that of the last change.
	revision int64
}

func describeChange(key, value string, revision int64) string {
	return fmt.Sprintf("%s=%s@%d", key, value, revision)
}

// writeAtEach updates an object of each raft group at each member, as kube-apiserver does. It reads the object at the next
// member before and after.
func (h *writtenHistory) writeAtEach(t *testing.T, members server.Cluster) {
	t.Helper()
	for i, s := range members {
		writer := clientOf(t, s)
		reader := clientOf(t, members[(i+1)%len(members)])
		for _, resource := range []string{"pods", "events", "leases", "secrets"} {
			key := "/registry/" + resource + "/default/one"
			before, err := reader.Get(timeoutContext(t), key)
			require.NoError(t, err)
			var modRevision int64
			if len(before.Kvs) > 0 {
				modRevision = before.Kvs[0].ModRevision
			}

			value := fmt.Sprint(len(h.changes))
			isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", modRevision)
			written, err := writer.Txn(timeoutContext(t)).If(isUnchanged).Then(clientv3.OpPut(key, value)).Commit()
			require.NoError(t, err)
			require.True(t, written.Succeeded, "the read of %s was stale", key)
			require.Greater(t, written.Header.Revision, h.revision)
			h.revision = written.Header.Revision
			h.changes = append(h.changes, describeChange(key, value, h.revision))

			after, err := reader.Get(timeoutContext(t), key)
			require.NoError(t, err)
			require.Len(t, after.Kvs, 1)
			require.Equal(t, h.revision, after.Kvs[0].ModRevision)
		}
	}
}
