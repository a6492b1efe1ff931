package convert

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestCheck(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.etcd)
	require.Regexp(t, "(?s)NOT CHECKED.*no control plane", c.run(1, "check", "--endpoints", c.members[0].Endpoint()))
	for _, key := range []string{"namespaces/kube-system", "namespaces/default", "ranges/serviceips", "secrets/default/a"} {
		c.put(0, "/shop/"+key, "k8s:enc:aescbc:v1:key:private")
	}
	want := c.dump(0)
	manifest := t.TempDir() + "/etcd.yaml"
	require.NoError(t, os.WriteFile(manifest, fmt.Appendf(nil, `
kind: Pod
spec:
  containers:
  - command: [etcd, --data-dir=/data, --max-wals=9, "--advertise-client-urls=%s"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, hostPath: {path: %q}}]`, c.members[0].Endpoint(), c.path(0, "")), 0o600))
	out := c.run(0, "check", manifest)
	require.Regexp(t, `(?s)--max-wals has no effect.*m3 has version.*--etcd-prefix=/shop.*stay encrypted.*4 keys.*of 2.0 GiB.*free here.*swap 2 of 3`, out)
	require.NotContains(t, out, "private")
	require.Contains(t, c.run(1, "check", "--endpoints", c.members[0].Endpoint(), "--", "--no-such-flag"), "would not start")
	require.Contains(t, c.run(1, append(c.checkArgs(0), "--data-dir="+c.path(0, "missing"))...), "found no data of etcd")
	require.Contains(t, c.run(1, append(c.checkArgs(0), "--wal-dir="+t.TempDir())...), "check --wal-dir")
	c.stop(2)
	require.Equal(t, want, c.dump(0))
	require.Contains(t, c.run(1, "check", manifest), "m3 does not answer")

	c.swapAll(c.ours)
	c.requireAll(want)
	require.Contains(t, c.log(2), `"prefix":"/shop"`)
}

// As in k0s, only the peer URLs lead to the other members.
func TestCheckThroughPeerURLs(t *testing.T) {
	ca := must(certs.New(t.TempDir(), "ca"))
	require.NoError(t, ca.Issue("peer", "peer", "127.0.0.1"))
	c := newCluster(t, 2)
	for i := range c.members {
		m := c.members[i].Config()
		m.PeerURL = strings.Replace(m.PeerURL, "http", "https", 1)
		m.InitialCluster = strings.ReplaceAll(m.InitialCluster, "http", "https")
		m.Args = []string{
			"--advertise-client-urls=" + c.members[0].Endpoint(), "--peer-client-cert-auth", "--peer-trusted-ca-file=" + ca.Path("ca.crt"),
			"--peer-cert-file=" + ca.Path("peer.crt"), "--peer-key-file=" + ca.Path("peer.key"),
		}
	}
	c.swapAll(c.etcd)
	require.Regexp(t, "(?s)same keys.*read the database.*m2 has version", c.run(0, c.checkArgs(0)...))
	require.Contains(t, c.run(1, "check", "--endpoints", c.members[0].Endpoint()+","+c.members[1].Endpoint()), "need certificates")
	c.members[1].Config().PeerURL = strings.Replace(must(server.FreeURLs(1))[0], "http", "https", 1)
	c.swap(1, c.etcd)
	c.awaitHealth()
	c.run(1, c.checkArgs(0)...)
}
