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

	"github.com/pebbledash/pebbledash/gateway/historypb"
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
	m := start(t, "--etcd-prefix=/*", "--max-txn-ops=5000")
	ctx := t.Context()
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

func TestFullControlPlaneRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	m := start(t, "--etcd-prefix=/*", "--control-plane-quota-bytes=1M", "--quota-backend-bytes=3M")
	m.put("/a/configmaps/n/c", strings.Repeat("v", 600_000))
	await(t, "the size", func() bool { return strings.Contains(m.run("quota", "list"), "586 KiB") })
	_, err := m.Put(t.Context(), "/a/configmaps/n/c", "", clientv3.WithIgnoreValue())
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	// The headroom for deletions is larger than this store.
	puts := 0
	for err = nil; err == nil; puts++ {
		_, err = m.Put(t.Context(), "/a/pods/n/p", `{"metadata":{"deletionTimestamp":"x"}}`+strings.Repeat(" ", 50_000))
	}
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	require.Greater(t, puts, 20)
	m.put("/b/configmaps/n/c", strings.Repeat("v", 60_000))
}

func TestQuotaChangesWithoutRestart(t *testing.T) {
	t.Parallel()
	servers := server.RunCluster(t, server.Config{
		Binary: server.PebbledashOnly(t).Path, Args: []string{"--etcd-prefix=/*", "--control-plane-quota-bytes=100k"},
	}, 3)
	m := connect(t, servers[0])
	other := connect(t, servers[1])
	isFull := func() bool {
		_, err := other.Txn(t.Context()).Else(clientv3.OpPut("/a/pods/n/p", strings.Repeat("v", 150_000))).Commit()
		return errors.Is(err, rpctypes.ErrNoSpace)
	}
	m.put("/a/pods/n/p", strings.Repeat("v", 50_000))
	await(t, "the quota", isFull)
	m.wantFailure("no control plane /typo", "quota", "set", "/typo", "1Gi")
	m.wantFailure("/a already holds", "quota", "set", "default", "2")
	m.wantFailure("no quota is stored", "quota", "unset", "/a")
	require.Regexp(t, `/a .* 1.0 MiB +command`, m.run("quota", "set", "/a", "1Mi"))
	require.False(t, isFull())
	require.Contains(t, m.run("members", "shrink", "--keep=m1", "--dry-run"), "would remove 2 members")
	_, err := other.Stop()
	require.NoError(t, err)
	require.NoError(t, other.Restart(t.Context()))
	other.put("/a/pods/n/p", "")
	other.put("/a/pods/n/p", strings.Repeat("v", 150_000))
	// Unlike the command, this call does not ask the other member.
	_, err = historypb.NewQuotasClient(m.ActiveConnection()).Set(t.Context(), &historypb.SetQuotaRequest{Prefix: "/a", Unset: true})
	require.NoError(t, err)
	await(t, "the flag's quota", isFull)
	m.run("quota", "set", "default", "0")
	require.False(t, isFull())
	m.run("quota", "unset", "default", "--force")
	require.True(t, isFull())
}

func TestDryRunOfShrinkNeedsRoot(t *testing.T) {
	t.Parallel()
	m := start(t, "--bcrypt-cost=4")
	ctx := t.Context()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	_, err = m.MemberAddAsLearner(ctx, urls)
	require.NoError(t, err)
	for _, name := range []string{"root", "tenant"} {
		_, err := m.UserAdd(ctx, name, "p")
		require.NoError(t, err)
	}
	_, err = m.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)
	_, err = m.AuthEnable(ctx)
	require.NoError(t, err)
	m.wantFailure("the role root", "members", "shrink", "--keep=default", "--dry-run", "--user=tenant:p")
	require.Contains(t, m.run("members", "shrink", "--keep=default", "--dry-run", "--user=root:p"), "would remove 1 members")
}
