package kubeadm

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/gateway/conformance/server"
)

const (
	manifests = "../../../manifests/kubeadm/"
	// imageUser is the image's default user, for pods without runAsUser.
	imageUser = 65532
)

func readPod(t *testing.T, file string) (pod corev1.Pod, user uint32) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(text, &pod))
	if id := pod.Spec.SecurityContext.RunAsUser; id != nil {
		return pod, uint32(*id)
	}
	return pod, imageUser
}

// readPatch returns the patch for kubeadm that the README shows.
func readPatch(t *testing.T) []byte {
	t.Helper()
	text, err := os.ReadFile(manifests + "README.md")
	require.NoError(t, err)
	return regexp.MustCompile(`(?ms)^    \[$.*?^    \]$`).Find(text)
}

// The pod must run as root, because only root can read kubeadm's keys and data directory.
func TestPodRunsAsRoot(t *testing.T) {
	_, user := readPod(t, manifests+"etcd.yaml")
	require.Zero(t, user)
	require.Contains(t, string(readPatch(t)), `"/spec/securityContext/runAsUser", "value": 0}`)
}

// TestWithKubeadm lets kubeadm write the certificates, the data directory and the patched pod. It
// then runs the pod's command as the pod's user.
func TestWithKubeadm(t *testing.T) {
	if _, err := exec.LookPath("kubeadm"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs kubeadm in PATH, and root")
	}
	run := func(args ...string) string {
		out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
		require.NoError(t, err, "%s: %s", args, out)
		return string(out)
	}
	binary := server.Program(t)
	root := t.TempDir()
	require.NoError(t, os.Chmod(filepath.Dir(root), 0o755))
	run("install", binary.Path, root+"/pebbledash")
	require.NoError(t, os.WriteFile(root+"/etcd0+json.json", readPatch(t), 0o600))
	const address = "192.0.2.1" // kubeadm refuses loopback addresses. This address is only written to files.
	require.NoError(t, os.WriteFile(root+"/config", []byte(`apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: `+address+`}
nodeRegistration: {name: `+node+`, criSocket: "unix:///none"}
patches: {directory: /}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
encryptionAlgorithm: ECDSA-P256
kubernetesVersion: `+run("kubeadm", "version", "-o", "short")), 0o600))
	for _, phase := range [][2]string{{"certs", "all"}, {"etcd", "local"}} {
		run("kubeadm", "init", "phase", phase[0], phase[1], "--rootfs="+root, "--config=/config")
	}

	pod, user := readPod(t, root+"/etc/kubernetes/manifests/etcd.yaml")
	urls, err := server.FreeURLs(4)
	require.NoError(t, err)
	free := func(i int) string { return strings.TrimPrefix(urls[i], "http://") }
	args := strings.Fields(strings.NewReplacer("=/", "="+root+"/",
		"127.0.0.1:2379", free(0), address+":2379", free(1), address+":2380", free(2), "127.0.0.1:2381", free(3),
	).Replace(strings.Join(pod.Spec.Containers[0].Command, " ")))
	cmd := exec.CommandContext(t.Context(), filepath.Join(root, args[0]), args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}}
	log, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	defer func() { _, _ = cmd.Cancel(), cmd.Wait() }()
	for lines := bufio.NewScanner(log); !strings.Contains(lines.Text(), "ready to serve client requests"); {
		last := lines.Text()
		require.True(t, lines.Scan(), "the member has ended: %s", last)
	}
	require.NoError(t, probe(t.Context(), urls[3]+pod.Spec.Containers[0].LivenessProbe.HTTPGet.Path))
}
