package production

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// create writes a new object as kube-apiserver does.
func (m *member) create(key string, bytes int, opts ...clientv3.OpOption) error {
	_, err := m.Txn(m.t.Context()).If(clientv3.Compare(clientv3.ModRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, strings.Repeat("v", bytes), opts...)).Commit()
	return err
}

// refuses reports whether a put would be refused for lack of space. It stores nothing.
func (m *member) refuses(key string, bytes int) bool {
	m.t.Helper()
	_, err := m.Txn(m.t.Context()).Else(clientv3.OpPut(key, strings.Repeat("v", bytes))).Commit()
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		require.NoError(m.t, err)
	}
	return err != nil
}

func (m *member) requireHealthy() {
	m.t.Helper()
	alarms, err := m.AlarmList(m.t.Context())
	require.NoError(m.t, err)
	require.Empty(m.t, alarms.Alarms)
	await(m.t, "/health", func() bool {
		status, _, _ := server.Get(m.t.Context(), nil, m.Endpoint()+"/health")
		return status == http.StatusOK
	})
}

func startCluster(t *testing.T, binary string, flags ...string) (all []*member) {
	t.Helper()
	for _, s := range server.RunCluster(t, server.Config{Binary: binary, Args: flags}, 3) {
		all = append(all, connect(t, s))
	}
	return all
}

// flood writes events through all members at once, until each refuses even small ones. It returns the events' lease.
func flood(t *testing.T, members []*member, prefixes []string, sizes []int) clientv3.LeaseID {
	t.Helper()
	lease, err := members[0].Grant(t.Context(), 3600)
	require.NoError(t, err)
	var count atomic.Int64
	for _, size := range sizes {
		errs := make([]error, 12)
		var writers sync.WaitGroup
		for i := range errs {
			writers.Go(func() {
				for errs[i] == nil {
					key := fmt.Sprintf("%s/events/default/%0200d", prefixes[i%len(prefixes)], count.Add(1))
					errs[i] = members[i%len(members)].create(key, size, clientv3.WithLease(lease.ID))
				}
			})
		}
		writers.Wait()
		for _, err := range errs {
			require.ErrorIs(t, err, rpctypes.ErrNoSpace)
		}
	}
	return lease.ID
}

func TestEventsStopOnlyEvents(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		flags, prefixes []string
		otherBytes      int
		eventSizes      []int
	}{
		"default":        {nil, []string{"/registry"}, 0, []int{50_000, 1000}},
		"flag":           {[]string{"--group-quota-backend-bytes=events=1M"}, []string{"/registry"}, 0, []int{50_000, 1000}},
		"large store":    {nil, []string{"/registry"}, 3_400_000, []int{10_000, 1000}},
		"tombstones":     {nil, []string{"/registry"}, 3_000_000, []int{100}},
		"control planes": {[]string{"--etcd-prefix=/*"}, []string{"/a", "/b"}, 0, []int{50_000, 1000}},
	} {
		t.Run(name, func(t *testing.T) {
			members := startCluster(t, server.PebbledashOnly(t).Path, append(c.flags, "--quota-backend-bytes=4M")...)
			prefix := c.prefixes[0]
			for i := range c.otherBytes / 200_000 {
				require.NoError(t, members[0].create(fmt.Sprint(prefix, "/secrets/default/", i), 200_000))
			}
			requireOthersWork := func() {
				for _, m := range members {
					m.put(prefix+"/leases/kube-node-lease/n", strings.Repeat("v", 500))
					m.put(prefix+"/pods/default/p", strings.Repeat("v", 10_000))
					_, err := m.Grant(t.Context(), 3600)
					require.NoError(t, err)
					m.requireHealthy()
				}
			}
			lease := flood(t, members, c.prefixes, c.eventSizes)
			requireOthersWork()

			_, err := members[1].Revoke(t.Context(), lease) // This is how events expire.
			require.NoError(t, err)
			requireOthersWork()
			members[2].compact()
			for _, m := range members {
				await(t, "room for events", func() bool { return !m.refuses(prefix+"/events/default/later", 50_000) })
				m.put(prefix+"/events/default/later", "v")
			}
		})
	}
}

func TestFullGroupIsNamed(t *testing.T) {
	t.Parallel()
	m := start(t, "--quota-backend-bytes=1M")
	flood(t, []*member{m}, []string{"/registry"}, []int{20_000})
	require.Regexp(t, `group:events +4\d\d KiB +488 KiB +built-in`, m.run("quota", "list"))
	m.awaitLog("the quota of a group is used up")
	await(t, "the finding", func() bool { return strings.Contains(m.page(""), "The quota of group events has refused writes") })
	metrics, err := server.Fetch(t.Context(), nil, m.Endpoint()+"/metrics")
	require.NoError(t, err)
	require.Contains(t, metrics, "\npebbledash_gateway_group_refused_total{group=\"events\"} 12\n")
	require.Contains(t, metrics, "\npebbledash_gateway_group_quota_bytes{group=\"events\"} 500000\n")
}

func TestGroupQuotaChangesWithoutRestart(t *testing.T) {
	t.Parallel()
	members := startCluster(t, server.PebbledashOnly(t).Path, "--group-quota-backend-bytes=events=100k")
	m := members[0]
	other := members[1]
	const key = "/registry/events/default/e"
	other.put(key, strings.Repeat("v", 60_000))
	require.True(t, other.refuses(key, 60_000))
	m.wantFailure("such as group:events", "quota", "set", "events", "1Mi")
	m.wantFailure("knows no group:typo", "quota", "set", "group:typo", "1Mi", "--force")
	m.wantFailure("group:events already holds", "quota", "set", "group:events", "2")
	require.Regexp(t, `group:events .* 1.0 MiB +command`, m.run("quota", "set", "group:events", "1Mi"))
	other.put(key, strings.Repeat("v", 60_000))

	require.NoError(t, other.Kill())
	require.NoError(t, other.Restart(t.Context()))
	await(t, "the stored quota after a restart", func() bool {
		_, err := other.Put(t.Context(), key, "v")
		return err == nil
	})
	m.wantFailure("a quota of 98 KiB would stop its writes", "quota", "unset", "group:events")
	m.run("quota", "unset", "group:events", "--force")
	require.True(t, other.refuses(key, 1))
}

// The last release raises an alarm at a group's quota, which fails the health checks of all its members.
func TestUpgradeEndsGroupAlarm(t *testing.T) {
	t.Parallel()
	members := startCluster(t, server.PreviousRelease(t), "--group-quota-backend-bytes=events=100000")
	const key = "/registry/events/default/e"
	require.True(t, members[0].refuses(key, 200_000))
	alarms, err := members[2].AlarmList(t.Context())
	require.NoError(t, err)
	require.Len(t, alarms.Alarms, 1)
	for i, m := range members {
		_, err := m.Stop()
		require.NoError(t, err)
		m.Config().Binary = server.PebbledashOnly(t).Path
		require.NoError(t, m.Restart(t.Context()))
		m.requireHealthy()
		m.put(key, "v")
		if i == 0 {
			m.wantFailure("would ignore the stored quota", "quota", "set", "group:events", "1Mi")
		}
	}
	members[0].run("quota", "set", "group:events", "1Mi")
	require.False(t, members[2].refuses(key, 200_000))
}
