package manifests

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The commands of the kubeadm page that rewrite etcd's pod must leave it readable only by root.
// cmd/pebbledash/e2e/nodes runs them below a kubelet.
func TestKubeadmPageKeepsThePodPrivate(t *testing.T) {
	dir := t.TempDir()
	pod := filepath.Join(dir, "manifests/etcd.yaml")
	require.NoError(t, os.Mkdir(filepath.Dir(pod), 0o700))
	require.NoError(t, os.WriteFile(pod, []byte(strings.Replace(read(t, root+"/kubeadm/etcd.yaml"), "/pebbledash/etcd:", "/etcd:", 1)), 0o600))
	const prelude = "umask 022; tag=v0.0.1; kubectl() { echo 1234; }; systemctl() { :; }\n"
	var images []string
	for _, block := range regexp.MustCompile("(?ms)^```bash\n(cd /etc/kubernetes\n.*?)^```$").FindAllStringSubmatch(read(t, root+"/kubeadm/README.md"), -1) {
		out, err := exec.CommandContext(t.Context(), "bash", "-ec", prelude+strings.ReplaceAll(block[1], "/etc/kubernetes", dir)).CombinedOutput()
		require.NoError(t, err, "%s\n%s", block[1], out)
		info, err := os.Stat(pod)
		require.NoError(t, err)
		require.EqualValues(t, 0o600, info.Mode(), block[1])
		require.Contains(t, read(t, pod), "uid: '1234'")
		images = append(images, regexp.MustCompile(`image: [^/]*/(.*)`).FindStringSubmatch(read(t, pod))[1])
	}
	require.Regexp(t, `^etcd:\S+ pebbledash/etcd:\S+ pebbledash/etcd:v0\.0\.1 etcd:\S+$`, strings.Join(images, " "))
}
