//go:build linux

package kube

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestTenantsRecoverFromFullQuota fills a control plane's quota with pods, and gets out with "kubectl delete" alone. The
// pods are larger than the headroom, so their deletion takes several compactions.
func TestTenantsRecoverFromFullQuota(t *testing.T) {
	if os.Getenv(envRun) != "1" || targetIsEtcd() {
		t.Skip("runs Kubernetes on Pebbledash: use `make kube-tenants`")
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	dir := t.TempDir()
	ctx := t.Context()
	c := &cluster{t: t, layout: layout{members: 1, eventTTL: time.Hour}, dir: dir, bin: b, creds: newCredentials(t, dir)}
	token := c.creds.addUser(t, "admin", "system:masters")
	c.creds.writeTokens(t)
	c.kubeconfig = c.creds.kubeconfig(t, "admin", apiURL, token)
	c.api = newAPI(apiURL, token, c.creds.ca)
	server.Run(t, server.Config{Binary: b.store, ClientURL: c.endpoints(clientPort)[0], Args: []string{
		"--etcd-prefix=/*", "--control-plane-quota-bytes=8Mi", "--auto-compaction-retention=2s",
		"--cert-file=" + c.creds.path("server.crt"), "--key-file=" + c.creds.path("server.key"),
	}})
	c.apiserver = startProcess(t, dir, "kube-apiserver", b.apiserver, append(c.apiserverArgs(), "--etcd-prefix=/team-a", "--etcd-compaction-interval=0")...)
	c.waitReady(t, 2*stepTimeout)
	c.otherProcesses = append(c.otherProcesses, startProcess(t, dir, "kube-controller-manager", b.controllers,
		"--kubeconfig="+c.kubeconfig, "--secure-port=0", "--controllers=namespace,serviceaccount,garbagecollector",
		"--leader-elect-retry-period=500ms", "--leader-elect-lease-duration=60s", "--leader-elect-renew-deadline=45s"))
	const leases = "/apis/coordination.k8s.io/v1/namespaces/"
	c.kubectl(t, "create", "namespace", "junk")
	c.kubectl(t, "wait", "--for=create", "serviceaccount/default", "-n", "junk", "--timeout=90s")
	require.NoError(t, errorOf(c.api.create(ctx, leases+"kube-node-lease/leases", `{"metadata":{"name":"node"}}`)))

	created := 0
	fill := func(path, fields string) {
		for ; ; created++ {
			require.Less(t, created, 5000, "the quota does not apply")
			if _, err := c.api.create(ctx, path, fmt.Sprintf(`{"metadata":{"name":"o%d"}%s}`, created, fields)); err != nil {
				require.ErrorContains(t, err, "space exceeded")
				return
			}
		}
	}
	for _, size := range []int{100_000, 5000} {
		fill("/api/v1/namespaces/junk/pods", `,"spec":{"containers":[{"name":"c","image":"x","args":["`+strings.Repeat("x", size)+`"]}]}`)
	}
	controllersLease := func() int64 {
		lease, err := c.api.get(ctx, leases+"kube-system/leases/kube-controller-manager")
		require.NoError(t, err)
		return lease.revision(t)
	}
	for i := range 5 {
		fill(configMaps("junk"), "") // Take the room that a compaction has made.
		require.NoError(t, errorOf(c.api.patch(ctx, leases+"kube-node-lease/leases/node", fmt.Sprintf(`{"spec":{"leaseTransitions":%d}}`, i+1))))
		before := controllersLease()
		waitFor(t, "the controller manager to renew its lease", func() bool { return controllersLease() > before })
	}
	fill(configMaps("junk"), "")
	began := now()
	c.kubectl(t, "delete", "pod", "o0", "-n", "junk")
	fill(configMaps("junk"), "")
	c.kubectl(t, "delete", "namespace", "junk", "--timeout=5m")
	waitFor(t, "room for a large object", func() bool {
		return errorOf(c.api.create(ctx, configMaps("default"), `{"metadata":{"name":"c"},"data":{"k":"`+strings.Repeat("x", 900_000)+`"}}`)) == nil
	})
	c.check(t)
	t.Logf("deleted %d objects, and had room again after %v", created, now().Sub(began))
}
