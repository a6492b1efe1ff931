package convert

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheck(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.etcd)
	require.Contains(t, c.run(0, "check", "--endpoints", c.configs[0].ClientURL), "no control plane")
	for _, key := range []string{"namespaces/kube-system", "namespaces/default", "ranges/serviceips", "secrets/default/a"} {
		c.put(0, "/shop/"+key, "k8s:enc:aescbc:v1:key:private")
	}
	want, manifest := c.dump(0), t.TempDir()+"/etcd.yaml"
	require.NoError(t, os.WriteFile(manifest, fmt.Appendf(nil, `
kind: Pod
spec:
  containers:
  - command: [etcd, --data-dir=/data, --max-wals=9, "--advertise-client-urls=%s"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, hostPath: {path: %q}}]`, c.configs[0].ClientURL, c.path(0, "")), 0o600))
	out := c.run(0, "check", manifest)
	require.Regexp(t, `(?s)--max-wals has no effect.*m3 has version.*--etcd-prefix=/shop.*stay encrypted.*4 keys.*of 2.0 GiB.*free here.*swap 2 of 3`, out)
	require.NotContains(t, out, "private")
	require.Contains(t, c.run(1, "check", "--endpoints", c.configs[0].ClientURL, "--", "--no-such-flag"), "would not start")
	c.stop(2)
	require.Equal(t, want, c.dump(0))
	require.Contains(t, c.run(1, "check", manifest), "m3 does not answer")

	c.swapAll(c.ours)
	c.requireAll(want)
	require.Contains(t, c.log(2), `"prefix":"/shop"`)
}
