package production

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestQuotaStopsOnlyItsControlPlane(t *testing.T) {
	t.Parallel()
	m := start(t, "--etcd-prefix=/*", "--control-plane-quota-bytes=100000,/large#0")
	value := strings.Repeat("v", 30_000)
	isFull := func() bool {
		// The comparison fails, so this probe adds nothing.
		_, err := m.Txn(t.Context()).If(clientv3.Compare(clientv3.Version("none"), "=", 1)).Then(clientv3.OpPut("/a/pods/n/p", value)).Commit()
		return errors.Is(err, rpctypes.ErrNoSpace)
	}
	m.put("/a/pods/n/p", strings.Repeat(value, 3))
	await(t, "the quota", isFull)
	m.put("/b/pods/n/p", value)
	for range 5 {
		m.put("/large/pods/n/p", value)
	}
	alarms, err := m.AlarmList(t.Context())
	require.NoError(t, err)
	require.Empty(t, alarms.Alarms)
	require.Contains(t, m.page(""), "80% used for /a.")

	_, err = m.Stop()
	require.NoError(t, err)
	require.NoError(t, m.Restart(t.Context()))
	await(t, "the quota after a restart", isFull)
	m.delete("/a/pods/n/p")
	require.True(t, isFull(), "old versions count")
	m.compact()
	await(t, "room after the compaction", func() bool { return !isFull() })
}

// Under a pattern the groups' keys interleave. The deletions here are large enough to be logged as ranges.
func TestRangesAcrossControlPlanes(t *testing.T) {
	t.Parallel()
	m, ctx := start(t, "--etcd-prefix=/*", "--max-txn-ops=5000"), t.Context()
	m.awaitLog("all members support a newer format level")
	lease, err := m.Grant(ctx, 3600)
	require.NoError(t, err)
	var keys []string
	var puts []clientv3.Op
	for i := range 3000 {
		keys = append(keys, fmt.Sprintf("/t%d/%s/n/%d", i%7, []string{"events", "minions", "pods"}[i%3], i))
		puts = append(puts, clientv3.OpPut(keys[i], keys[i], clientv3.WithLease(lease.ID)))
	}
	slices.Sort(keys)
	m.put("/u/pods/n/stays", "")
	for _, deleteAll := range []func(){
		func() { m.delete("/t", clientv3.WithPrefix()) },
		func() {
			_, err := m.Revoke(ctx, lease.ID)
			require.NoError(t, err)
		},
	} {
		_, err := m.Txn(ctx).Then(puts...).Commit()
		require.NoError(t, err)
		list, err := m.Get(ctx, "/t", clientv3.WithPrefix())
		require.NoError(t, err)
		var listed, deleted []string
		for _, kv := range list.Kvs {
			listed = append(listed, string(kv.Value))
		}
		require.Equal(t, keys, listed)
		deleteAll()
		for _, e := range (<-m.Watch(ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1))).Events {
			deleted = append(deleted, string(e.Kv.Key))
		}
		require.False(t, slices.IsSorted(deleted), "a bulk delete goes group by group")
		require.Equal(t, keys, slices.Sorted(slices.Values(deleted)))
		list, err = m.Get(ctx, "/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.EqualValues(t, 1, list.Count)
	}
	await(t, "the tombstones", func() bool {
		metrics, err := server.Fetch(ctx, nil, m.Endpoint()+"/metrics")
		return err == nil && strings.Contains(metrics, "\npebbledash_member_missing_tombstones 0\n")
	})
	_, err = m.Stop()
	require.NoError(t, err)
	m.run("verify", m.DataDir())
}
