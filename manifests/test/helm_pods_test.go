package manifests

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
)

// testTimeout bounds every wait.
const testTimeout = 2 * time.Minute

// program returns the path of pebbledash.
func program(t *testing.T) string {
	t.Helper()
	binary, err := server.Resolve(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, binary.Close()) })
	return binary.Path
}

// node stands in for the kubelet, DNS and cert-manager. It runs containers as processes on loopback addresses.
// Directories replace the volumes and the backup bucket.
type node struct {
	t                    *testing.T
	binary, dir, network string
	authorities          map[string]*certs.Authority
	// claims holds the folder that is bound at each pod's claim, in a mount namespace. If it is nil, nothing is mounted.
	claims map[string]string
}

func newNode(t *testing.T) *node {
	t.Helper()
	return &node{
		t: t, binary: program(t), dir: t.TempDir(), authorities: map[string]*certs.Authority{},
		network: fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(256)),
	}
}

func (n *node) connect(member int) *clientv3.Client {
	config, err := n.authorities["pebbledash-ca"].Client("kube-apiserver-etcd-client")
	require.NoError(n.t, err)
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{fmt.Sprintf("https://%s1%d:2379", n.network, member)}, TLS: config})
	require.NoError(n.t, err)
	n.t.Cleanup(func() { require.NoError(n.t, client.Close()) })
	return client
}

var memberHost = regexp.MustCompile(`pebbledash-(\d)\.pebbledash\.pebbledash\.svc`)

// resolve replaces the members' host names by their addresses.
func (n *node) resolve(text string) string { return memberHost.ReplaceAllString(text, n.network+"1$1") }

// issue creates a Secret directory for each certificate.
func (n *node) issue(all *objects) {
	for _, c := range all.certificates {
		issuer := c.Spec.IssuerRef.Name
		if c.Spec.IsCA {
			continue
		}
		if n.authorities[issuer] == nil {
			var err error
			n.authorities[issuer], err = certs.New(n.t.TempDir(), issuer)
			require.NoError(n.t, err)
		}
		names := []string{"127.0.0.1"} // All simulated pods connect from this address.
		for _, name := range c.Spec.DNSNames {
			names = append(names, n.resolve(name))
		}
		require.NoError(n.t, n.authorities[issuer].Issue("tls", c.Spec.CommonName, names...))
		require.NoError(n.t, os.CopyFS(filepath.Join(n.dir, c.Spec.SecretName), os.DirFS(n.authorities[issuer].Folder)))
	}
}

// command returns a command that runs container c as a local process.
func (n *node) command(spec *corev1.PodSpec, c corev1.Container, pod, address string) *exec.Cmd {
	pairs := []string{"0.0.0.0", address, "s3://bucket", filepath.Join(n.dir, "bucket")}
	tmp := "/nonexistent"
	for _, m := range c.VolumeMounts {
		dir := filepath.Join(n.dir, "claims", pod)
		for _, v := range spec.Volumes {
			if v.Name == m.Name && v.EmptyDir != nil {
				dir = filepath.Join(n.dir, v.Name)
			} else if v.Name == m.Name {
				dir = filepath.Join(n.dir, v.Secret.SecretName)
			}
		}
		require.NoError(n.t, os.MkdirAll(dir, 0o700))
		pairs = append(pairs, m.MountPath, dir)
		if m.MountPath == "/tmp" {
			tmp = dir
		}
	}
	args := argsOf(c, pod)
	for i, arg := range args {
		args[i] = n.resolve(strings.NewReplacer(pairs...).Replace(arg))
	}
	cmd := exec.CommandContext(n.t.Context(), n.binary, args...)
	if folder := n.claims[pod]; folder != "" {
		cmd = inMountNamespace(n.t, `mount -n --bind "$1" "$2" && shift 2 && exec "$@"`,
			slices.Concat([]string{folder, filepath.Join(n.dir, "claims", pod)}, cmd.Args)...)
	}
	// Simulate a read-only root file system.
	cmd.Env = []string{"TMPDIR=" + tmp, "HOME=/nonexistent"}
	cmd.Stdout = n.t.Output()
	cmd.Stderr = n.t.Output()
	return cmd
}

// start runs the pods of a release until they are ready, and returns a function that stops them.
func (n *node) start(all *objects) (stop func()) {
	var running []*exec.Cmd
	stop = sync.OnceFunc(func() {
		for _, cmd := range running {
			_ = cmd.Process.Signal(syscall.SIGKILL) // The test's context may already have killed it.
			_ = cmd.Wait()
		}
	})
	n.t.Cleanup(stop)
	var probes []string
	for _, p := range all.pods {
		addresses := map[string]string{"pebbledash-backup": n.network + "20"}
		if p.service != "" {
			clear(addresses)
			for ordinal := range p.replicas {
				addresses[fmt.Sprint("pebbledash-", ordinal)] = fmt.Sprint(n.network, 10+ordinal)
			}
		}
		for pod, address := range addresses {
			for _, c := range p.spec.InitContainers {
				require.NoError(n.t, n.command(p.spec, c, pod, address).Run())
			}
			c := p.spec.Containers[0]
			cmd := n.command(p.spec, c, pod, address)
			require.NoError(n.t, cmd.Start())
			running = append(running, cmd)
			for _, probe := range []*corev1.Probe{c.LivenessProbe, c.ReadinessProbe} {
				probes = append(probes, fmt.Sprintf("http://%s:%d%s", address, portNames(c)[probe.HTTPGet.Port.StrVal], probe.HTTPGet.Path))
			}
		}
	}
	client := http.Client{Timeout: testTimeout}
	for _, url := range probes {
		require.Eventually(n.t, func() bool {
			answer, err := client.Get(url)
			return err == nil && answer.Body.Close() == nil && answer.StatusCode == http.StatusOK
		}, testTimeout, 50*time.Millisecond, url)
	}
	return stop
}

// TestChartRuns runs the chart's pods: three members and a backup follower. It restores the members after a loss of
// their volumes, and then restarts them with restore.at still set. Then it restores them on their volumes.
func TestChartRuns(t *testing.T) {
	const values = "backup: {repository: 's3://bucket', allowUnencrypted: true, follow: {enabled: true, extraArgs: [--interval=100ms]}}\n"
	first := render(t, "pebbledash", values)
	n := newNode(t)
	n.issue(first)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()
	put := func(value string) int64 {
		answer, err := n.connect(0).Put(ctx, "/registry/pods/default/web", value)
		require.NoError(t, err)
		return answer.Header.Revision
	}
	expect := func(value string) {
		for member := range 3 {
			answer, err := n.connect(member).Get(ctx, "/registry/pods/default/web")
			require.NoError(t, err)
			require.Equal(t, value, string(answer.Kvs[0].Value))
			require.Greater(t, answer.Header.Revision, int64(1e9))
		}
	}
	covered := func(revision int64) {
		require.Eventually(t, func() bool {
			return exec.CommandContext(ctx, n.binary, "backup", "restore", fmt.Sprint("--at=", revision),
				"--repository="+filepath.Join(n.dir, "bucket"), "--data-dir="+filepath.Join(t.TempDir(), "data")).Run() == nil
		}, testTimeout, 200*time.Millisecond, "the bucket does not get revision %d", revision)
	}

	stop := n.start(first)
	covered(put("first"))
	good := put("good")
	covered(put("bad"))
	stop()
	moment, err := exec.CommandContext(ctx, n.binary, "backup", "restore", "--dry-run", "--at=now", "--repository="+filepath.Join(n.dir, "bucket")).Output()
	require.NoError(t, err)
	line := strings.TrimPrefix(strings.Fields(string(moment))[0], "--line=")
	require.NoError(t, os.RemoveAll(filepath.Join(n.dir, "claims")))

	restored := render(t, "pebbledash", values+fmt.Sprintf("restore: {at: %d}", good))
	stop = n.start(restored)
	expect("good")
	put("later")
	stop()
	stop = n.start(restored)
	expect("later")
	stop()

	again := render(t, "pebbledash", values+fmt.Sprintf("clusterState: existing\nrestore: {id: again, at: %d, line: %s}", good, line))
	stop = n.start(again)
	expect("good")
	put("last")
	stop()
	n.start(again)
	expect("last")
	old, err := filepath.Glob(filepath.Join(n.dir, "claims/*/data/member/stray/*/VERSION"))
	require.NoError(t, err)
	require.Len(t, old, 3)
}
